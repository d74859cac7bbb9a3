"""Detection of schedule problems, based on `schedules.health`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from uuid import UUID

from django.conf import settings
from django.urls import reverse
from django.utils import timezone

from dashboard.health import problem_kinds as kinds
from dashboard.health.problems import Problem, Scope, admin_path, last_test_error
from jobs.catalog.storages import destination_error, is_disabled, lacks_default
from jobs.models import Database, Storage
from pgbr.invocation import command
from pgbr.util.text import format_utc
from schedules import self_backup
from schedules.health import MAX_QUEUE_WAIT, ScheduleHealth, schedules_with_problems
from schedules.models import Schedule, ScheduleStorage
from schedules.spec import schedule_destination_error
from schedules.tick import MISSED_AFTER

LOADED_FIELDS = (
    "name",
    "user",
    "database",
    "enabled",
    "broken",
    "retention_error",
    "next_run_at",
    "last_slot",
    "refresh_id",
)
CHECK_QUEUE_ADVICE = (
    f"Check that a worker is running (`{command('runworker')}`) and inspect the queue "
    f"(`{command('job list')}`)."
)


def blocking_error(schedule: Schedule) -> str | None:
    """Return the reason why an enabled schedule cannot run, if there is one."""
    return schedule.broken if schedule.enabled else None


def was_never_processed(schedule: Schedule, now: datetime) -> bool:
    """Return whether an enabled schedule still has no next run, although a worker should have computed it."""
    return schedule.enabled and schedule.next_run_at is None and schedule.created_at < now - MISSED_AFTER


def overdue_since(schedule: Schedule, now: datetime) -> datetime | None:
    """Return the time at which a schedule's overdue run was due.

    If the run is already queued, `next_run_at` has moved on, so `last_slot` is used.
    """
    past = schedule.next_run_at is not None and schedule.next_run_at < now
    return schedule.next_run_at if past else schedule.last_slot


def missed_slot(schedule: Schedule, health: ScheduleHealth, now: datetime) -> datetime | None:
    """Return the last scheduled time if its backup is missing, otherwise None.

    A backup is missing if none has succeeded since then and none is running, whether the run was cancelled,
    skipped, deleted or failed.
    """
    slot = schedule.last_slot
    if slot is None or health.running or now - slot < MAX_QUEUE_WAIT:
        return None
    return None if health.last_success and health.last_success >= slot else slot


def unusable_storages() -> dict[UUID, list[Storage]]:
    """Return the storages that failed the write or read step of their last test, by schedule id."""
    found: dict[UUID, list[Storage]] = {}
    for link in ScheduleStorage.objects.select_related("storage"):
        if last_test_error(link.storage):
            found.setdefault(link.schedule_id, []).append(link.storage)
    return found


def unhealthy_schedules(scope: Scope) -> list[tuple[Schedule, ScheduleHealth]]:
    """Return the schedules that have problems, each with its health. Uses two queries."""
    rows = scope.visible(Schedule.objects.select_related("database")).order_by("name")
    return schedules_with_problems(rows.only(*LOADED_FIELDS, "database__name"))


def schedule_problems(scope: Scope) -> Iterator[Problem]:
    for schedule, health in scope.load(unhealthy_schedules):
        yield from problems_of(schedule, health)


def problems_of(schedule: Schedule, health: ScheduleHealth) -> Iterator[Problem]:
    """Yield the problems of one schedule. Failed jobs are notified from the job history."""
    database, about = schedule.database.name, (schedule.pk, schedule.database_id)
    problem = partial(
        Problem, name=schedule.name, url=admin_path("schedules/schedule", schedule.pk), key=str(schedule.pk),
        facts={"database": database, "schedule": schedule.name}, user_id=schedule.user_id, about=about,
    )  # fmt: skip
    error = blocking_error(schedule)
    if error:
        yield problem(kinds.SCHEDULE_BROKEN, detail=error)
    elif health.overdue:
        due = overdue_since(schedule, timezone.now())
        detail = "The run has been queued for over an hour."
        if due and health.last_status != "pending":
            detail = f"The run was due at {format_utc(due)} and has not started."
        yield problem(kinds.SCHEDULE_OVERDUE, detail=detail, since=due, doctor_advice=CHECK_QUEUE_ADVICE)
    if schedule.enabled and health.failures:
        if health.failures == 1:
            detail = "Its last run failed."
        else:
            detail = f"{health.failures} runs failed in a row."
        run_again = f"{command('schedule run')} {shlex.quote(schedule.name)}"
        remedy = f"Check the log of the last run. Fix the cause, then run `{run_again}`."
        yield problem(kinds.SCHEDULE_FAILING, detail=detail, since=health.last_success, doctor_advice=remedy)
    drill = health.failed_drill
    if schedule.enabled and drill:
        remedy = "Fix the cause, run the schedule again and drill the new backup."
        if drill.backup_id and not drill.backup_failed:
            remedy = f"Fix the cause, then run `{command('backups drill')} {drill.backup_id}`."
        yield problem(
            kinds.SCHEDULE_DRILL_FAILED, url=admin_path("jobs/restorejob", drill.id), since=drill.at,
            detail=f"The last {drill.label}: {drill.error}", doctor_advice=remedy,
            about=(*about, drill.backup_id) if drill.backup_id else about,
        )  # fmt: skip
    if schedule.enabled and schedule.refresh_id and health.refresh_error:
        url = admin_path("jobs/restorejob", schedule.refresh_id)
        yield problem(kinds.SCHEDULE_REFRESH_FAILED, url=url, detail=health.refresh_error)
    number = health.copies_lagging
    if number:
        detail = "1 copy is affected." if number == 1 else f"{number} copies are affected."
        yield problem(kinds.COPIES_LAGGING, detail=detail)
    if schedule.retention_error:
        yield problem(kinds.RETENTION_FAILED, detail=schedule.retention_error)


def destination_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for the instance, databases and schedules whose storage is missing or disabled."""
    if not (settings.DISABLE_LOCAL_STORAGE or any(row.as_of for row in scope.all_storages)):
        return
    if lacks_default() and all(is_disabled(row) or row.lost_at or row.wiped_at for row in scope.all_storages):
        yield Problem(kinds.NO_STORAGE, "pgbr", "/admin/jobs/storage/", remedy=destination_error(None))
        return
    # A database without a storage may be only a restore target, or have schedules with storages.
    for row in scope.visible(Database.objects.exclude(storage=None)).select_related("storage"):
        if error := destination_error(row.storage):
            url = admin_path("jobs/database", row.pk)
            yield Problem(kinds.NO_STORAGE, f"Database {row.name}", url, remedy=error, user_id=row.user_id)
    enabled = scope.visible(Schedule.objects.filter(enabled=True))
    for one in enabled.select_related("database__storage").prefetch_related("storages"):
        if error := schedule_destination_error(list(one.storages.all()), one.database):
            url = admin_path("schedules/schedule", one.pk)
            yield Problem(kinds.NO_STORAGE, f"Schedule {one.name}", url, remedy=error, user_id=one.user_id)


def self_backup_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem if backups are scheduled, but none of pgbr's own metadata database.

    Only superusers see it, because only they can fix it.
    """
    if scope.is_superuser and self_backup.is_missing():
        yield Problem(
            kinds.NO_SELF_BACKUP, "The metadata database", "/admin/schedules/schedule/",
            doctor_advice=f"Add a schedule with `{command('schedule add-metadata')}`.",
            post_url=reverse("self-backup") if scope.viewer else "",  # Workers do not load the URLs.
        )  # fmt: skip
