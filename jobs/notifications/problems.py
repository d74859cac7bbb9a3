"""Notifications about ongoing problems.

A problem is reported after consecutive checks have found it for a few minutes, and again when it is resolved.
The delay avoids alerts for a restart of the only worker, or for the first seconds after a boot. An alert that
is still in the outbox when its problem is resolved is withdrawn.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import datetime
from uuid import UUID, uuid5

from jobs.models import LastingTrouble, Notification, NotificationTarget
from jobs.models.notification import EventKind, longest_delay, notification_delay
from jobs.notifications.event_routing import REMINDER_INTERVAL, Event, enqueue_events
from jobs.notifications.message import Message
from jobs.notifications.watermark import Watermark

WITHDRAWN = "Not sent, because the problem was resolved first."


@dataclass(frozen=True)
class Alert:
    """An ongoing problem, in the form in which it is notified.

    `subject` is the key that identifies it from one check to the next. `over` is the title of the message
    that reports its resolution. `owner` and `about` are as in `Event`. While the problem lasts, the subjects
    listed in `covers` keep their state and are not reported as resolved. `checked_at` is when the
    problem was last observed, if it is read from the saved result of a check. Without `reminds`, it is not
    repeated daily.
    """

    subject: str
    kind: EventKind
    facts: Message
    over: str
    owner: int | None = None
    about: tuple[UUID, ...] = ()
    covers: tuple[str, ...] = ()
    checked_at: datetime | None = None
    reminds: bool = True


def enqueue_problem_events(
    found: Sequence[Alert], watermark: Watermark, targets: Sequence[NotificationTarget]
) -> int:
    """Enqueue notifications for persistent and resolved problems, and return their number."""
    rows = {row.subject: row for row in LastingTrouble.objects.all()}
    resolved = _delete_resolved(rows, found)
    _withdraw_alerts(resolved)
    events = [_resolved_event(row, watermark.now) for row in resolved]

    seen: list[tuple[Alert, LastingTrouble]] = []
    for problem in found:
        row = _mark_seen(problem, rows.get(problem.subject), watermark.now)
        seen.append((problem, row))
    _wait_again_after_downtime(seen, resolved, watermark.now)
    LastingTrouble.objects.bulk_create(
        [row for _, row in seen],
        update_conflicts=True, unique_fields=["subject"], update_fields=["steady_since", "seen_at"],
    )  # fmt: skip
    events += _confirmed_events(seen, watermark.now)
    return enqueue_events(events, targets)


def _delete_resolved(rows: dict[str, LastingTrouble], found: Sequence[Alert]) -> list[LastingTrouble]:
    """Delete and return the rows whose problem is neither among `found` nor covered by one of them."""
    ongoing: set[str] = set()
    for problem in found:
        ongoing.add(problem.subject)
        ongoing.update(problem.covers)
    resolved = [row for row in rows.values() if row.subject not in ongoing]
    LastingTrouble.objects.filter(pk__in=[row.pk for row in resolved]).delete()
    return resolved


def _confirmed_events(seen: Sequence[tuple[Alert, LastingTrouble]], now: datetime) -> list[Event]:
    """Return an event for each problem that has lasted long enough to be reported."""
    no_worker = any(problem.kind == EventKind.NO_WORKER for problem, _ in seen)
    events: list[Event] = []
    for problem, row in seen:
        if _is_confirmed(problem, row, now):
            cause = EventKind.NO_WORKER if no_worker and problem.kind == EventKind.OVERDUE else None
            events.append(_problem_event(problem, row, now, cause))
    return events


def _is_confirmed(problem: Alert, row: LastingTrouble, now: datetime) -> bool:
    """Return whether a problem was observed after the delay, or nothing has checked it for too long."""
    observed = min(problem.checked_at or now, now)
    return observed - row.steady_since >= notification_delay() or now - row.steady_since >= longest_delay()


def _wait_again_after_downtime(
    seen: Sequence[tuple[Alert, LastingTrouble]], resolved: Sequence[LastingTrouble], now: datetime
) -> None:
    """Restart the wait of other problems when a worker returns, because it needs time to catch up.

    Downtime that was too short to be reported restarts a wait only once. Otherwise a worker that keeps
    crashing would postpone every alert indefinitely.
    """
    downtimes = [row for row in resolved if row.subject.startswith("worker")]
    if not downtimes:
        return
    was_long = any(row.seen_at - row.steady_since >= notification_delay() for row in downtimes)
    for problem, row in seen:
        if problem.kind != EventKind.NO_WORKER and (was_long or row.steady_since == row.began_at):
            row.steady_since = now


def _withdraw_alerts(resolved: Sequence[LastingTrouble]) -> None:
    """Take the undelivered alerts of resolved problems out of the outbox.

    One that was never attempted is deleted, so no resolution follows it. After a failed attempt the row stays
    and the resolution is sent, because the attempt may have arrived. A first attempt under way is left alone.
    """
    threads = [row.pk for row in resolved]
    waiting = Notification.objects.filter(thread__in=threads, next_attempt_at__isnull=False)
    waiting.filter(attempts=0).delete()
    waiting.filter(error__isnull=False).update(next_attempt_at=None, error=WITHDRAWN)


def _mark_seen(problem: Alert, row: LastingTrouble | None, now: datetime) -> LastingTrouble:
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


def _problem_event(problem: Alert, row: LastingTrouble, now: datetime, cause: EventKind | None) -> Event:
    """Return the event for an ongoing problem. Its id stays the same until a reminder is due."""
    reminder = (now - row.began_at) // REMINDER_INTERVAL if problem.reminds else 0
    return Event(
        uuid5(row.pk, str(reminder)),
        row.pk, problem.kind, now, problem.owner,
        problem.facts, frozenset(problem.about), row.began_at, cause,
    )  # fmt: skip


def _resolved_event(row: LastingTrouble, now: datetime) -> Event:
    facts = Message.from_json(row.said["facts"] | {"title": row.said["over"], "detail": ""})
    return Event(uuid5(row.pk, "over"), row.pk, EventKind.RECOVERED, now, row.said["owner"], facts)
