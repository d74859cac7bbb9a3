"""Operations that create and change schedules, used by both the web pages and the commands.

Each operation is one transaction with one write to the locked schedule row, so it never overwrites a
concurrent scheduler tick. `next_run_at` is recalculated only if the expression, the time zone or `enabled`
changes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models.functions import Now

from jobs.access.audit import describe_changes, record_action
from jobs.access.names import refuse_url_as_name
from jobs.access.roles import Role, is_database_limited, require_all_databases, require_role, sees_all_users
from jobs.backup.enqueue import primary_storage, rerun_unscheduled_backup
from jobs.catalog.storages import is_disabled, require_destination
from jobs.errors import EncryptionWouldEnd, InvalidValue
from jobs.metadata.sql import fetch_rows
from jobs.models import BackupJob, Database
from jobs.queue.cancel import cancel_reruns
from jobs.risks.table import UNENCRYPTED
from jobs.runtime.acceptance import accepted_risks
from jobs.services import NotFound, ServiceError, enqueue_backup, visible_to
from pgbr.invocation import command
from schedules import cron, pings, reruns, spec, tick
from schedules.defaults import with_defaults
from schedules.destructive import Protection, describe_effects
from schedules.encryption import avoids_encryption
from schedules.models import Schedule, ScheduleStorage
from schedules.prune import task
from schedules.prune.policies import StoragePolicies
from schedules.refresh.rules import require_visible_target, validate_refresh
from schedules.retention import Policy
from schedules.spec import Plan, Target, plan_of, plan_to_copy

__all__ = [
    "Plan", "Target", "clone", "create", "delete", "find", "plan_of", "plan_to_copy", "run_now",
    "set_enabled", "update", "validate",
]  # fmt: skip

TIMING_FIELDS = ("cron_expression", "timezone", "enabled")
# The fields whose old and new values go into the activity log. Ping URLs are secrets and are left out.
LOGGED_FIELDS = (
    "name", "flags", "overlap", "seal_to", "refresh_address", *TIMING_FIELDS, *spec.SETTINGS, *vars(Policy()),
)  # fmt: skip


def find(user: User, name: str) -> Schedule:
    """Return the schedule with this name, preferring the user's own. Raises `NotFound`."""
    own = visible_to(user, Schedule.objects.select_related("database", "user"))
    found = own.filter(user_id=user.pk, name=name).first()
    if found is None and sees_all_users(user):
        candidates = list(own.filter(name=name)[:2])
        found = candidates[0] if len(candidates) == 1 else None
    if found is None:
        known = ", ".join(own.filter(user_id=user.pk).values_list("name", flat=True)[:10])
        hint = f"Available schedules: {known}." if known else f"Add one with `{command('schedule add')}`."
        raise NotFound(f"Schedule {name!r} does not exist. {hint}")
    return found


def taken_names(user_id: int) -> set[str]:
    """Return the names of a user's schedules, which a new schedule of theirs cannot have."""
    return set(Schedule.objects.filter(user_id=user_id).values_list("name", flat=True))


def validate(
    plan: Plan, database: Database, saved: Schedule | None = None, *, confirm_refresh: bool = False
) -> dict[str, Any]:
    """Return the columns for a new schedule, or for `saved`. Raises the same errors as `create`."""
    refuse_url_as_name(plan.name, saved.name if saved else "")
    plan = with_defaults(plan, database)
    return spec.validate_plan(plan, database) | validate_refresh(plan, database, saved, confirm_refresh)


def create(database: Database, plan: Plan, *, by: User) -> Schedule:
    """Create a schedule for the database's owner.

    It first runs at its next scheduled time, never immediately. Raises `ServiceError`,
    `pgbr.postgres.client.errors.InvalidFlags` or `schedules.cron.CronError`. If the database's storage is
    encrypted, a plan whose backups would not be must accept the risk `unencrypted`.
    """
    require_role(by, Role.ADMIN)
    storages = [target.storage for target in plan.storages]
    if UNENCRYPTED not in plan.accept and avoids_encryption(database, storages, plan.seal_to):
        raise EncryptionWouldEnd(
            "storages", f"Unlike the other backups of {database.name!r}, this schedule's"
        )
    return create_unasked(database, plan, by=by)


@transaction.atomic
def create_unasked(database: Database, plan: Plan, *, by: User) -> Schedule:
    """Create a schedule like `create`, but without checking the role of `by`.

    This is for automation that an authorized user set up earlier and that must continue if their role
    changes.
    """
    if not visible_to(by, Database.objects.filter(id=database.id)).exists():
        raise NotFound(f"There is no database named {database.name!r}.")
    require_visible_target(plan.refresh_target, by)
    columns: dict[str, Any] = validate(plan, database) | {
        "refresh_after": Now() if plan.refresh_target else None
    }
    schedule = Schedule(user=database.user, database=database, **columns, next_run_at=_next_run_time(columns))
    try:
        with transaction.atomic():
            schedule.save(force_insert=True)
    except IntegrityError as error:
        raise _duplicate_name_error(columns["name"], error) from error
    _replace_storages(schedule, plan.storages)
    refresh = {"refresh": schedule.refresh_address} if schedule.refresh_address else {}
    record_action(by, "add", schedule, database=database.name, **refresh, **accepted_risks(plan.accept))
    return schedule


@transaction.atomic
def update(schedule: Schedule, plan: Plan, *, by: User, confirm_refresh: bool = False) -> Schedule:
    """Save new settings for a schedule and return the reloaded schedule.

    Raises the same errors as `create`, and `ServiceError` if the schedule's database was changed, or if
    its new storages would end its encryption and the plan does not accept that. If the URL of its refresh
    target now leads to another database, only `confirm_refresh` makes that one the target.
    """
    require_role(by, Role.ADMIN)
    row = get_locked(schedule, by)
    _protect_discovery(row, by)
    if schedule.database_id != row.database_id:
        raise ServiceError(
            f"Schedule {row.name!r} belongs to database {row.database.name!r}, which cannot be changed. "
            "Add a new schedule for the other database."
        )
    for target in (row.refresh_target, plan.refresh_target):
        require_visible_target(target, by)
    columns = validate(plan, row.database, row, confirm_refresh=confirm_refresh)
    old = Protection.of(row, _effective_policies(row))
    changed = sorted(name for name, value in columns.items() if value != getattr(row, name))
    if spec.targets_of(row) != list(plan.storages):
        changed.append("storages")
    if any(name in changed for name in TIMING_FIELDS):
        columns["next_run_at"] = _next_run_time(columns)
    if "refresh_address" in changed:
        columns |= {"refresh_after": Now(), "refresh_id": None}
    _update_columns(row, columns | {"broken": None})
    _replace_storages(row, plan.storages)
    pings.skip_past_events(row.id, before=row, after=plan)
    saved = Schedule.objects.select_related("database", "user").get(id=row.id)
    new = Protection.of(saved, _effective_policies(saved))
    if old.has_encrypted_storage and not new.recipients and UNENCRYPTED not in plan.accept:
        raise EncryptionWouldEnd("storages", f"The new backups of the schedule {row.name!r}")
    detail = describe_changes(changed, vars(row), columns, shown=LOGGED_FIELDS)
    detail |= accepted_risks(plan.accept)
    record_action(by, "change", row, effects=list(describe_effects(row.name, old, new)), **detail)
    reruns.apply_settings(saved)
    if new.policies != old.policies:
        task.apply_policy_change(saved, old.policies, new.policies)
    return saved


@transaction.atomic
def set_enabled(schedule: Schedule, enabled: bool, *, by: User) -> Schedule:
    """Enable or disable a schedule.

    Raises `NotFound`. Enabling raises `schedules.cron.CronError` for invalid timing, and `InvalidValue` for a
    missing or disabled storage.
    """
    require_role(by, Role.ADMIN)
    row = get_locked(schedule, by)
    if row.enabled != enabled:
        if enabled:
            require_visible_target(row.refresh_target, by)
            spec.require_destinations(spec.targets_of(row), row.database)
        timing = {"cron_expression": row.cron_expression, "timezone": row.timezone, "enabled": enabled}
        row.next_run_at = _next_run_time(timing)
        _update_columns(row, {"enabled": enabled, "next_run_at": row.next_run_at, "broken": None})
        row.enabled, row.broken = enabled, None
        reruns.apply_settings(row)
        record_action(by, "enable" if enabled else "disable", row)
    return row


def clone(schedule: Schedule, name: str, *, by: User) -> Schedule:
    """Create a disabled copy of a schedule without ping URLs or a refresh. Raises like `create`."""
    row = _get_visible(schedule, by)
    plan = replace(plan_to_copy(row), name=name, enabled=False)
    require_role(by, Role.ADMIN)
    return create_unasked(row.database, plan, by=by)  # The copy is as encrypted as the original.


@transaction.atomic
def delete(schedule: Schedule, *, by: User) -> None:
    """Delete a schedule. Its backups are kept and no longer pruned. Raises `NotFound`."""
    require_role(by, Role.ADMIN)
    row = get_locked(schedule, by)
    _protect_discovery(row, by)
    record_action(by, "delete", row, database=row.database.name)
    cancel_reruns([row.id], "The schedule was deleted.")
    row.delete()


@transaction.atomic
def run_now(schedule: Schedule, *, by: User) -> UUID:
    """Enqueue a backup with a schedule's settings now, and return the job's id.

    The scheduled runs are not affected. Raises `ServiceError` or `InvalidFlags`.
    """
    require_role(by, Role.OPERATOR)
    row = _get_visible(schedule, by)
    require_visible_target(row.refresh_target, by)
    storages = [target.storage for target in spec.targets_of(row)]
    if storages and all(map(is_disabled, storages)):
        require_destination(storages[0])
    job_id = enqueue_backup(
        row.database,
        row.flags,
        by=by,
        storage=primary_storage(storages),
        seal_to=spec.encryption_recipients(row, storages),
        schedule_id=row.id,
        schedule_name=row.name,
    )
    record_action(by, "run", row, job=str(job_id))
    return job_id


def rerun_backup(row: BackupJob, *, by: User) -> UUID:
    """Enqueue a backup like an earlier one. If its schedule still exists, this is a run of that schedule."""
    schedule = None
    if row.schedule_id and row.database_id:
        schedule = Schedule.objects.filter(id=row.schedule_id, database_id=row.database_id).first()
    return run_now(schedule, by=by) if schedule else rerun_unscheduled_backup(row, by=by)


def _protect_discovery(row: Schedule, by: User) -> None:
    """Refuse a token with a database limit if auto-discovery copies the schedule to other databases."""
    if is_database_limited(by) and Database.objects.filter(watch=True, watch_schedule_id=row.id).exists():
        require_all_databases(by, "change or delete a schedule that auto-discovery copies")


def _get_visible(schedule: Schedule, by: User) -> Schedule:
    found = visible_to(by, Schedule.objects.select_related("database__user")).filter(id=schedule.id).first()
    if found is None:
        raise NotFound(f"Schedule {schedule.name!r} no longer exists.")
    return found


def get_locked(schedule: Schedule, by: User) -> Schedule:
    """Lock the schedule until the end of the transaction and return it reloaded."""
    list(Schedule.objects.select_for_update().filter(id=schedule.id).values_list("id"))
    return _get_visible(schedule, by)


def _update_columns(row: Schedule, columns: Mapping[str, Any]) -> None:
    try:
        with transaction.atomic():
            Schedule.objects.filter(id=row.id).update(**columns)
    except IntegrityError as error:
        raise _duplicate_name_error(columns["name"], error) from error


def _replace_storages(schedule: Schedule, targets: Sequence[Target]) -> None:
    ScheduleStorage.objects.filter(schedule=schedule).delete()
    ScheduleStorage.objects.bulk_create(
        ScheduleStorage(
            schedule=schedule, storage=each.storage, position=position, **spec.validate_policy(each.policy)
        )
        for position, each in enumerate(targets)
    )


def _effective_policies(row: Schedule) -> StoragePolicies:
    """Return a schedule's retention policies by storage.

    If its time zone is unknown, pruning fails, so the result has no rules.
    """
    try:
        return StoragePolicies.of(row)
    except cron.CronError:
        return StoragePolicies(Policy())


def _next_run_time(timing: Mapping[str, Any]) -> datetime | None:
    """Return the next run time, or None if the schedule is disabled.

    The database clock is read after the lock is acquired. Otherwise a run that has just fired could be
    scheduled again.
    """
    if not timing["enabled"]:
        return None
    (row,) = fetch_rows(tick.CLOCK, {})
    return cron.next_run(timing["cron_expression"], timing["timezone"], row["now"])


def _duplicate_name_error(name: str, error: IntegrityError) -> ServiceError:
    if "schedules_name_per_user" not in str(error):
        raise error
    return InvalidValue("name", f"A schedule named {name!r} already exists. Choose another name.")
