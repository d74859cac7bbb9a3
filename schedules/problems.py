"""Detection of schedule problems, based on `schedules.health`.

The Overview, /api/status and doctor present these results in their own words. `detect_problems` presents them
as notifications.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from uuid import UUID

from jobs.health.problems import last_test_error
from jobs.models import Storage
from jobs.models.notification import EventKind
from jobs.notifications.message import Message
from jobs.notifications.problems import Problem
from schedules.health import MAX_QUEUE_WAIT, ScheduleHealth, schedules_with_problems
from schedules.models import Schedule, ScheduleStorage
from schedules.tick import MISSED_AFTER

LOADED_FIELDS = ("name", "user", "database", "enabled", "broken", "retention_error", "next_run_at")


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


def detect_problems() -> Iterator[Problem]:
    """Yield a problem to notify about for each broken or overdue schedule, and for late copies.

    This covers all users. Notifications of failed runs come from the job history instead.
    """
    rows = Schedule.objects.select_related("database").only(*LOADED_FIELDS, "database__name")
    for schedule, health in schedules_with_problems(rows):
        name = f"{schedule.name} ({schedule.database.name})"
        if error := blocking_error(schedule):
            title, resolved = f"Schedule {name} cannot run", f"Schedule {name} can run again"
            yield _build_problem(schedule, "broken", title, error, resolved)
        elif health.overdue:
            title, resolved = f"Schedule {name} is overdue", f"Schedule {name} is no longer overdue"
            yield _build_problem(schedule, "overdue", title, _overdue_detail(schedule, health), resolved)
        if health.copies_lagging:
            title = f"Copies of schedule {name} are lagging"
            resolved = f"Copies of schedule {name} are up to date"
            detail = f"Copies missing from additional storages: {health.copies_lagging}."
            yield _build_problem(schedule, "copies", title, detail, resolved, EventKind.STORAGE)


def _build_problem(
    schedule: Schedule, key: str, title: str, detail: str, resolved: str, kind: EventKind = EventKind.OVERDUE
) -> Problem:
    path = f"/admin/schedules/schedule/{schedule.pk}/change/"
    message = Message(title, detail, path, database=schedule.database.name, schedule=schedule.name)
    about = (schedule.pk, schedule.database_id)
    return Problem(f"{key} {schedule.pk}", kind, message, resolved, schedule.user_id, about)


def _overdue_detail(schedule: Schedule, health: ScheduleHealth) -> str:
    if health.last_status == "pending":
        return "The run has been queued for over an hour."
    return f"The run was due at {schedule.next_run_at:%Y-%m-%d %H:%M} UTC and has not started."
