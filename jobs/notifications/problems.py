"""Notifications about ongoing problems.

The functions listed in NOTIFIED_TROUBLES detect the problems. One is reported after consecutive checks have
found it for a few minutes, and again when it is resolved. The delay avoids alerts for a restart of the only
worker, or for the first seconds after a boot.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from uuid import UUID, uuid5

from django.conf import settings
from django.utils.module_loading import import_string

from jobs.models import LastingTrouble, NotificationTarget
from jobs.models.notification import EventKind
from jobs.notifications.event_routing import REMINDER_INTERVAL, Event, enqueue_events
from jobs.notifications.message import Message
from jobs.notifications.watermark import Watermark


@dataclass(frozen=True)
class Problem:
    """An ongoing problem found by a health check.

    `subject` is the key that identifies it from one check to the next. `over` is the title of the message
    that reports its resolution. `owner` and `about` are as in `Event`. While the problem lasts, the subjects
    listed in `covers` keep their state and are not reported as resolved.
    """

    subject: str
    kind: EventKind
    facts: Message
    over: str
    owner: int | None = None
    about: tuple[UUID, ...] = ()
    covers: tuple[str, ...] = ()


def enqueue_problem_events(watermark: Watermark, targets: Sequence[NotificationTarget]) -> int:
    """Enqueue notifications for persistent and resolved problems, and return their number."""
    found = [problem for path in settings.NOTIFIED_TROUBLES for problem in import_string(path)()]
    rows = {row.subject: row for row in LastingTrouble.objects.all()}
    ongoing = {subject for problem in found for subject in (problem.subject, *problem.covers)}
    resolved = [row for row in rows.values() if row.subject not in ongoing]
    LastingTrouble.objects.filter(pk__in=[row.pk for row in resolved]).delete()
    events = [_resolved_event(row, watermark.now) for row in resolved]
    seen = [(problem, _mark_seen(problem, rows.get(problem.subject), watermark.now)) for problem in found]
    LastingTrouble.objects.bulk_create(
        [row for _, row in seen],
        update_conflicts=True, unique_fields=["subject"], update_fields=["steady_since", "seen_at"],
    )  # fmt: skip
    no_worker = any(problem.kind == EventKind.NO_WORKER for problem in found)
    for problem, row in seen:
        if watermark.now - row.steady_since >= notification_delay():
            cause = EventKind.NO_WORKER if no_worker and problem.kind == EventKind.OVERDUE else None
            events.append(_problem_event(problem, row, watermark.now, cause))
    return enqueue_events(events, targets)


def notification_delay() -> timedelta:
    """Return how long a problem must last before it is reported (3 minutes by default).

    A longer gap than this between two checks restarts the wait.
    """
    return timedelta(seconds=2 * settings.STALE_SECONDS)


def _mark_seen(problem: Problem, row: LastingTrouble | None, now: datetime) -> LastingTrouble:
    """Return the problem's new or updated row, unsaved, marked as seen at `now`."""
    if row is None:
        saved = {"over": problem.over, "facts": asdict(problem.facts), "owner": problem.owner}
        return LastingTrouble(
            subject=problem.subject, said=saved, began_at=now, steady_since=now, seen_at=now
        )
    if now - row.seen_at > notification_delay():
        row.steady_since = now
    row.seen_at = now
    return row


def _problem_event(problem: Problem, row: LastingTrouble, now: datetime, cause: EventKind | None) -> Event:
    """Return the event for an ongoing problem. Its id stays the same until a reminder is due."""
    return Event(
        uuid5(row.pk, str((now - row.began_at) // REMINDER_INTERVAL)),
        row.pk, problem.kind, now, problem.owner,
        problem.facts, frozenset(problem.about), row.began_at, cause,
    )  # fmt: skip


def _resolved_event(row: LastingTrouble, now: datetime) -> Event:
    facts = Message.from_json(row.said["facts"] | {"title": row.said["over"], "detail": ""})
    return Event(uuid5(row.pk, "over"), row.pk, EventKind.RECOVERED, now, row.said["owner"], facts)
