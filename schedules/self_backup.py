"""Registration and scheduling of backups of the metadata database, in one step."""

from __future__ import annotations

from collections.abc import Sequence

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Count, Q

from jobs.access.audit import record_action
from jobs.access.secrets import encrypt
from jobs.catalog.storages import fallback_storage, lacks_default
from jobs.connections import metadata_database
from jobs.connections.metadata_database import own_identity
from jobs.databases import registration
from jobs.databases.editing import unique_name
from jobs.errors import Forbidden
from jobs.models import Database, Storage
from jobs.models.scope_queries import is_full
from schedules import services
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan, Target

DEFAULT_NAME = "pgbr-itself"
# Backups are frequent because the database is small and a rebuilt instance loses everything since the last
# one.
DEFAULT_CRON = "50 */6 * * *"
DEFAULT_POLICY = Policy(keep_last=8, keep_daily=30)


@transaction.atomic
def ensure_schedule(*, by: User, storages: Sequence[Storage] = ()) -> Schedule:
    """Return an enabled schedule for full backups of the metadata database, creating it if there is none.

    A schedule of partial backups, such as schema-only ones, is not reused, because they cannot rebuild pgbr.
    The dump is written to the first of `storages` and copied to the others. If there are none, the default
    storage is used. Raises `Forbidden`, `ServiceError` or `PgToolsError`.
    """
    if not by.is_superuser:
        raise Forbidden(
            "Only a pgbr superuser can back up the metadata database: it holds every user's data."
        )
    database = Database.objects.filter(id=metadata_database.REGISTRATION_ID).first() or _register_database(by)
    registration.check_connection(database)
    found = Schedule.objects.filter(is_full(), database=database).order_by("-enabled", "created_at").first()
    if found is not None:
        return found if found.enabled else services.set_enabled(found, True, by=by)
    if not storages and database.storage is None and lacks_default():
        storages = [fallback_storage(database.user)]
    name = unique_name(DEFAULT_NAME, services.taken_names(database.user_id))
    plan = Plan(name, DEFAULT_CRON, policy=DEFAULT_POLICY, storages=[Target(each) for each in storages])
    return services.create(database, plan, by=by)


def _register_database(by: User) -> Database:
    taken = set(Database.objects.filter(user=by).values_list("name", flat=True))
    database = Database(
        id=metadata_database.REGISTRATION_ID,
        user=by,
        name=unique_name(DEFAULT_NAME, taken),
        sealed_url=encrypt(metadata_database.PLACEHOLDER_URL),
        protected=True,
    )
    database.save(force_insert=True)
    record_action(by, "add", database)
    return database


def is_missing() -> bool:
    """Return whether schedules are enabled but none makes full backups of the metadata database.

    Partial backups, such as data-only ones, cannot rebuild pgbr. The metadata database is recognized even if
    it was registered like any other.
    """
    enabled = Schedule.objects.filter(enabled=True)
    is_built_in = is_full() & Q(database_id=metadata_database.REGISTRATION_ID)
    counts = enabled.aggregate(total=Count("pk"), built_in=Count("pk", filter=is_built_in))
    if not counts["total"] or counts["built_in"]:
        return False
    system, oid = own_identity() or ("", 0)
    full = enabled.filter(is_full())
    return not full.filter(database__facts__system_identifier=system, database__facts__oid=oid).exists()
