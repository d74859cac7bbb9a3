"""Notifications about ongoing problems.

The functions listed in NOTIFIED_TROUBLES detect the problems. One is reported after consecutive checks have
found it for a few minutes, and again when it is resolved. The delay avoids alerts for a restart of the only
worker, or for the first seconds after a boot.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from uuid import UUID, uuid5

from django.conf import settings
from django.utils.module_loading import import_string

from jobs.models import LastingTrouble, NotificationTarget, Storage, WorkerProcess
from jobs.models.notification import EventKind
from jobs.models.worker import UPKEEP
from jobs.notifying.events import AGAIN, Event, put
from jobs.notifying.facts import Facts
from jobs.notifying.turn import Turn
from jobs.sweeping import silence
from jobs.worker.registry import fresh
from pgbr.invocation import command

START = f"Start one with `{command('runworker')}`."


@dataclass(frozen=True)
class Trouble:
    """An ongoing problem found by a health check.

    `subject` is the key that identifies it from one check to the next. `over` is the title of the message
    that reports its resolution. `owner` and `about` are as in `Event`. While the problem lasts, the subjects
    listed in `covers` keep their state and are not reported as resolved.
    """

    subject: str
    kind: EventKind
    facts: Facts
    over: str
    owner: int | None = None
    about: tuple[UUID, ...] = ()
    covers: tuple[str, ...] = ()


def put_troubles(turn: Turn, targets: Sequence[NotificationTarget]) -> int:
    """Enqueue notifications for persistent and resolved problems, and return their number."""
    found = [trouble for path in settings.NOTIFIED_TROUBLES for trouble in import_string(path)()]
    rows = {row.subject: row for row in LastingTrouble.objects.all()}
    lasting = {trouble.subject for trouble in found} | {one for trouble in found for one in trouble.covers}
    over = [row for row in rows.values() if row.subject not in lasting]
    LastingTrouble.objects.filter(pk__in=[row.pk for row in over]).delete()
    events = [_end(row, turn.now) for row in over]
    seen = [(trouble, _seen(trouble, rows.get(trouble.subject), turn.now)) for trouble in found]
    LastingTrouble.objects.bulk_create(
        [row for _, row in seen],
        update_conflicts=True, unique_fields=["subject"], update_fields=["steady_since", "seen_at"],
    )  # fmt: skip
    nobody_works = any(trouble.kind == EventKind.NO_WORKER for trouble in found)
    for trouble, row in seen:
        if turn.now - row.steady_since >= patience():
            follows = nobody_works and trouble.kind == EventKind.OVERDUE
            events.append(_event(trouble, row, turn.now, EventKind.NO_WORKER if follows else None))
    return put(events, targets)


def patience() -> timedelta:
    """Return how long a problem must last before it is reported (3 minutes by default).

    A longer gap than this between two checks restarts the wait.
    """
    return timedelta(seconds=2 * settings.STALE_SECONDS)


def _seen(trouble: Trouble, row: LastingTrouble | None, now: datetime) -> LastingTrouble:
    """Return the problem's new or updated row, unsaved, marked as seen at `now`."""
    if row is None:
        said = {"over": trouble.over, "facts": asdict(trouble.facts), "owner": trouble.owner}
        return LastingTrouble(
            subject=trouble.subject, said=said, began_at=now, steady_since=now, seen_at=now
        )  # fmt: skip
    if now - row.seen_at > patience():
        row.steady_since = now
    row.seen_at = now
    return row


def _event(trouble: Trouble, row: LastingTrouble, now: datetime, because: EventKind | None) -> Event:
    """Return the event for an ongoing problem. Its id stays the same until a reminder is due."""
    return Event(
        uuid5(row.pk, str((now - row.began_at) // AGAIN)), row.pk, trouble.kind, now, trouble.owner,
        trouble.facts, frozenset(trouble.about), row.began_at, because,
    )  # fmt: skip


def _end(row: LastingTrouble, now: datetime) -> Event:
    facts = Facts.from_json(row.said["facts"] | {"title": row.said["over"], "detail": ""})
    return Event(uuid5(row.pk, "over"), row.pk, EventKind.RECOVERED, now, row.said["owner"], facts)


def workers() -> Iterator[Trouble]:
    """Yield a problem for each queue, and for upkeep, that has no live process.

    If no process is alive at all, yield a single problem instead.
    """
    roles = [*settings.PROCESSORS, UPKEEP]
    living = WorkerProcess.objects.filter(fresh(), stopping=False).values_list("role", flat=True)
    idle = [role for role in roles if role not in set(living)]
    subjects = {role: f"worker {role}" for role in idle}
    path = "/admin/jobs/workerprocess/"
    if idle == roles:
        facts = Facts("No worker is running", f"Jobs and schedules wait. {START}", path)
        over = "A worker is running again"
        yield Trouble("workers", EventKind.NO_WORKER, facts, over, covers=tuple(subjects.values()))
        return
    for role, subject in subjects.items():
        if role == UPKEEP:
            facts = Facts("No worker runs schedules", f"No upkeep process is alive. {START}", path)
            yield Trouble(subject, EventKind.NO_WORKER, facts, "A worker runs schedules again")
        else:
            facts = Facts(f"The queue {role} has no worker", f"Its jobs wait. {START}", path, queue=role)
            yield Trouble(subject, EventKind.NO_WORKER, facts, f"The queue {role} has a worker again")


def storages() -> Iterator[Trouble]:
    """Yield a problem for each storage whose last test or sweep could not write or read."""
    for storage in Storage.objects.filter(wiped_at=None).order_by("name"):
        result = storage.test_result if isinstance(storage.test_result, dict) else {}
        why = str(result.get("put") or result.get("get") or silence(storage))
        if why:
            path = f"/admin/jobs/storage/{storage.pk}/change/"
            facts = Facts(f"The storage {storage.name} is in trouble", why, path, storage=storage.name)
            over = f"The storage {storage.name} works again"
            yield Trouble(f"storage {storage.pk}", EventKind.STORAGE, facts, over, storage.user_id)
