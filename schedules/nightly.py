"""Creation of a database's first schedule with recommended settings, in one step."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.roles import Role, require_role, visible_to
from jobs.databases.editing import unique_name
from jobs.errors import NotFound
from jobs.models import Database
from schedules import services
from schedules.cron.zones import zone_names
from schedules.defaults import with_defaults
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan

CRON = "30 3 * * *"
POLICY = Policy(keep_days=1, keep_daily=7, keep_weekly=4, keep_monthly=6)


def gets_drills(database: Database) -> bool:
    """Return whether the database's nightly schedule would have a weekly drill."""
    return bool(with_defaults(Plan("", CRON), database).drill_days)


@transaction.atomic
def ensure_schedule(database: Database, zone: str, *, by: User) -> tuple[Schedule, bool]:
    """Create a nightly schedule unless the database has a schedule. Return (schedule, whether it is new).

    An unknown time zone is replaced with UTC. Raises `Forbidden`, `NotFound` or `ServiceError`.
    """
    require_role(by, Role.ADMIN)
    # The row lock makes a concurrent request wait, and then find the schedule that this one creates.
    locked = visible_to(by, Database.objects.select_for_update(no_key=True)).filter(pk=database.pk).first()
    if locked is None:
        raise NotFound(f"There is no database named {database.name!r}.")
    existing = Schedule.objects.filter(database=locked).order_by("-enabled", "created_at").first()
    if existing is not None:
        return existing, False
    plan = Plan(
        unique_name(f"nightly {locked.name}", services.taken_names(locked.user_id)),
        CRON,
        timezone=zone if zone in zone_names() else "UTC",
        policy=POLICY,
    )
    return services.create(locked, plan, by=by), True
