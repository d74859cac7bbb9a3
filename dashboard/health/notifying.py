"""Finding the jobs, large changes and problems that users are notified of, and putting them in the outbox."""

from __future__ import annotations

from collections.abc import Callable

from dashboard.health.current import notified_problems
from jobs.alarms.incident_events import transaction_events
from jobs.models import NotificationTarget
from jobs.notifications.event_routing import active_targets, enqueue_events
from jobs.notifications.job_events import finished_jobs, job_events
from jobs.notifications.problems import Alert, enqueue_problem_events
from jobs.notifications.watermark import Watermark, lock_watermark
from schedules.models import Schedule


def collect_job_events() -> int:
    """Enqueue notifications for finished jobs and large changes, and return their number (upkeep task)."""
    return _scan(_enqueue_events)


def collect_problems() -> int:
    """Enqueue notifications for ongoing and resolved problems, and return their number (upkeep task)."""
    return _scan(_enqueue_problems)


def catch_up() -> None:
    """Enqueue all outstanding notifications in the caller's transaction.

    Call this before a channel changes, so that past events are sent under its old settings. For a new
    channel, it records ongoing problems as having begun earlier.
    """
    with lock_watermark(wait=True) as watermark:
        if watermark:
            _enqueue_events(watermark)
            _enqueue_problems(watermark)


def current_alerts() -> list[Alert]:
    """Return an alert for each of the current problems that users are notified of."""
    by_subject: dict[str, Alert] = {}
    for problem in notified_problems():
        if alert := problem.as_alert():
            by_subject[alert.subject] = alert
    return list(by_subject.values())


def _scan(enqueue: Callable[[Watermark], int]) -> int:
    if not NotificationTarget.objects.exists():
        return 0
    with lock_watermark() as watermark:
        return enqueue(watermark) if watermark else 0


def _enqueue_events(watermark: Watermark) -> int:
    targets = active_targets()
    jobs = list(finished_jobs(watermark.since, targets))
    schedules = Schedule.objects.filter(id__in={job.schedule_id for job in jobs if job.schedule_id})
    events = list(job_events(jobs, dict(schedules.values_list("id", "name"))))
    events += transaction_events(watermark.since, targets)
    watermark.advance()
    return enqueue_events(events, targets)


def _enqueue_problems(watermark: Watermark) -> int:
    return enqueue_problem_events(current_alerts(), watermark, active_targets())
