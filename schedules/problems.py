"""Detection of schedule problems for notifications."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.models.notification import EventKind
from jobs.notifications.message import Message
from jobs.notifications.problems import Problem
from schedules.health import ScheduleHealth, schedules_with_problems
from schedules.models import Schedule

LOADED_FIELDS = ("name", "user", "database", "enabled", "broken", "retention_error", "next_run_at")


def detect_problems() -> Iterator[Problem]:
    """Yield the schedule problems of all accounts. Failed runs are notified from the job history."""
    rows = Schedule.objects.select_related("database").only(*LOADED_FIELDS, "database__name")
    for schedule, health in schedules_with_problems(rows):
        name = f"{schedule.name} of {schedule.database.name}"
        if schedule.enabled and schedule.broken:
            title, over = f"The schedule {name} cannot run", f"The schedule {name} can run again"
            yield _build_problem(schedule, "broken", title, schedule.broken, over)
        elif health.overdue:
            title, over = f"The schedule {name} is overdue", f"The schedule {name} is no longer overdue"
            yield _build_problem(schedule, "overdue", title, _overdue_detail(schedule, health), over)
        if health.copies_lagging:
            title, over = f"Copies of {name} are late", f"All copies of {name} are there"
            detail = f"Missing in further storages: {health.copies_lagging}."
            yield _build_problem(schedule, "copies", title, detail, over, EventKind.STORAGE)


def _build_problem(
    schedule: Schedule, what: str, title: str, detail: str, over: str, kind: EventKind = EventKind.OVERDUE
) -> Problem:
    path = f"/admin/schedules/schedule/{schedule.pk}/change/"
    facts = Message(title, detail, path, database=schedule.database.name, schedule=schedule.name)
    about = (schedule.pk, schedule.database_id)
    return Problem(f"{what} {schedule.pk}", kind, facts, over, schedule.user_id, about)


def _overdue_detail(schedule: Schedule, health: ScheduleHealth) -> str:
    if health.last_status == "pending":
        return "Its run has waited in the queue for over an hour."
    return f"It was due at {schedule.next_run_at:%Y-%m-%d %H:%M} UTC, and nothing has started it."
