"""Registration and scheduling of backups of the metadata database, in one step."""

from __future__ import annotations

from collections.abc import Sequence

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q

from jobs import databases, own
from jobs.discovery import free_name
from jobs.models import Database, Storage
from jobs.models.selection import has_data
from jobs.processors.own import identity
from jobs.refusals import Forbidden
from jobs.secrets import seal
from jobs.services import record
from schedules import services
from schedules.models import Schedule
from schedules.plans import Plan, Target
from schedules.retention import Policy

NAME = "pgbr-itself"
# Backups are frequent because the database is small and a rebuilt instance loses everything since the last
# one.
CRON = "50 */6 * * *"
KEPT = Policy(keep_last=8, keep_daily=30)


@transaction.atomic
def add(*, by: User, storages: Sequence[Storage] = ()) -> Schedule:
    """Return an enabled schedule for the metadata database, reusing an existing one if possible.

    The dump is written to the first of `storages` and copied to the others. If there are none, the default
    storage is used. Raises `Forbidden`, `ServiceError` or `PgToolsError`.
    """
    if not by.is_superuser:
        raise Forbidden("pgbr's own database holds what is every account's: a superuser backs it up.")
    database = Database.objects.filter(id=own.ID).first() or _registered(by)
    databases.check(database)
    found = Schedule.objects.filter(database=database).order_by("-enabled", "created_at").first()
    if found is not None:
        return found if found.enabled else services.set_enabled(found, True, by=by)
    taken = set(Schedule.objects.filter(user=database.user).values_list("name", flat=True))
    plan = Plan(free_name(NAME, taken), CRON, policy=KEPT, storages=[Target(each) for each in storages])
    return services.create(database, plan, by=by)


def _registered(by: User) -> Database:
    taken = set(Database.objects.filter(user=by).values_list("name", flat=True))
    database = Database(
        id=own.ID, user=by, name=free_name(NAME, taken), sealed_url=seal(own.URL), protected=True
    )
    database.save(force_insert=True)
    record(by, "add", database)
    return database


def is_missing() -> bool:
    """Return whether schedules are enabled but none backs up the data of the metadata database.

    The metadata database is recognized even if it was registered like any other.
    """
    planned = Schedule.objects.filter(enabled=True)
    if not planned.exists() or planned.filter(has_data(), database_id=own.ID).exists():
        return False
    system, oid = identity() or ("", 0)
    seen = Q(database__facts__system_identifier=system, database__facts__oid=oid)
    return not planned.filter(has_data(), seen).exists()
