"""Doctor checks of the workers for each queue, their hosts, and stalled jobs."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.db.models import Min
from django.db.models.functions import Now

from jobs.doctor.finding import Finding, broken, doubtful, joined, well
from jobs.doctor.machine import FEW_FILES, FILES_REMEDY, LEAST_FREE, LITTLE_FREE
from jobs.models import QueuedJob, WorkerProcess
from jobs.models.base import Queue
from jobs.models.queue import QueueStatus
from jobs.models.worker import UPKEEP
from jobs.units import in_bytes
from pgbr.invocation import command
from pgbr.version import fingerprint

CLOCK_DOUBTFUL, CLOCK_WRONG = 5.0, 300.0  # seconds
CLOCK_REMEDY = "Set both machines' clocks by NTP."
START = f"Start one: `{command('runworker')}`, or `{command('run')}`."


def examine() -> Iterator[Finding]:
    for queue in Queue.values:
        if queue in settings.PROCESSORS:
            yield _queue(queue)
    yield _upkeep()
    yield from _forgotten()
    for row in _alive(UPKEEP).order_by("host", "pid"):
        yield from _machine(row)


def off_by(seconds: float, subject: str) -> Finding | None:
    """Return a finding if a clock differs too much from the metadata database's, or None.

    Timestamps in the history come from the database, but an object store rejects requests from a host whose
    clock is far off.
    """
    message = f"Its clock is {abs(seconds):.1f} s {'ahead of' if seconds > 0 else 'behind'} the database's."
    if abs(seconds) > CLOCK_WRONG:
        return broken(subject, message, CLOCK_REMEDY)
    return doubtful(subject, message, CLOCK_REMEDY) if abs(seconds) > CLOCK_DOUBTFUL else None


def _alive(role: str) -> Any:
    heard = Now() - timedelta(seconds=settings.STALE_SECONDS)
    return WorkerProcess.objects.filter(role=role, heartbeat_at__gt=heard, stopping=False)


def _queue(queue: str) -> Finding:
    """Check that a queue has a worker. Having none is a failure only if jobs are due."""
    subject, alive = f"worker ({queue})", _alive(queue).count()
    due = QueuedJob.objects.filter(queue=queue, status=QueueStatus.PENDING, run_at__lte=Now())
    waiting = due.count()
    if alive:
        return well(subject, f"{alive} running, {waiting} jobs waiting")
    if waiting:
        since = _moment(due.aggregate(first=Min("run_at"))["first"])
        return broken(subject, f"None is running, and {waiting} jobs wait, the first since {since}.", START)
    return doubtful(subject, "None is running; nothing waits for one yet.", START)


def _upkeep() -> Finding:
    alive = _alive(UPKEEP).count()
    if alive:
        return well(UPKEEP, f"{alive} running")
    message = "None is running: no schedule fires, no job of a dead worker is taken back, nothing is cleared."
    others = any(_alive(queue).exists() for queue in settings.PROCESSORS)
    return (broken if others else doubtful)(UPKEEP, message, START)


def _forgotten() -> Iterator[Finding]:
    """Report stalled jobs, which any running upkeep process would have requeued within seconds."""
    silent = Now() - timedelta(seconds=3 * settings.STALE_SECONDS)
    held = QueuedJob.objects.filter(status=QueueStatus.ACTIVE, heartbeat_at__lt=silent)
    found = held.aggregate(first=Min("heartbeat_at"))["first"]
    if found:
        message = f"{held.count()} belong to workers that fell silent, the first at {_moment(found)}."
        yield broken("jobs", message, f"A worker takes them back. {START}")


def _machine(row: WorkerProcess) -> Iterator[Finding]:
    """Check a worker's latest host report. There is none during its first 30 seconds."""
    told = row.facts if isinstance(row.facts, dict) else {}
    subject = f"worker on {row.host} (pid {row.pid})"
    if told:
        yield joined(subject, list(_troubles(told, subject)), _fine(told))


def _troubles(told: dict[str, Any], subject: str) -> Iterator[Finding]:
    if told.get("code") != fingerprint():
        message = f"It runs other code ({told.get('code')}) than this ({fingerprint()})."
        yield doubtful(subject, message, "Restart it, or update its machine: all should run the same.")
    ahead, files, free = told.get("clock_ahead"), told.get("open_files"), told.get("scratch_free")
    if isinstance(ahead, int | float) and (off := off_by(ahead, subject)):
        yield off
    if isinstance(files, int) and 0 <= files < FEW_FILES:
        yield doubtful(subject, f"It may open {files} files only.", FILES_REMEDY)
    if isinstance(free, int) and free < LITTLE_FREE:
        message = f"{told.get('scratch')} has {in_bytes(free)} free."
        remedy = (
            "Free some space there: directory and tar dumps, and restores of those, lie in it for a while."
        )
        yield (broken if free < LEAST_FREE else doubtful)(subject, message, remedy)


def _fine(told: dict[str, Any]) -> str:
    free = told.get("scratch_free")
    room = f", {in_bytes(free)} free at {told.get('scratch')}" if isinstance(free, int) else ""
    return f"runs the same code, clock and limits are fine{room}"


def _moment(at: datetime | None) -> str:
    return f"{at:%Y-%m-%d %H:%M:%S} UTC" if at else "just now"
