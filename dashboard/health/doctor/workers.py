"""Doctor checks of the workers and their hosts, of stalled jobs, and of this host's clock."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.db.models import Min
from django.db.models.functions import Now

from dashboard.health.doctor.finding import failed, merge_findings, ok, warning
from dashboard.health.doctor.host import FILES_ADVICE, MIN_FREE_BYTES, MIN_OPEN_FILES
from dashboard.health.problems import live_workers
from jobs.catalog.disk_space import LOW_FREE_BYTES
from jobs.models import QueuedJob, WorkerProcess
from jobs.models.base import Queue
from jobs.models.queue import QueueStatus
from jobs.models.worker import UPKEEP
from jobs.runtime.finding import Finding
from jobs.worker.registry import clock_ahead
from pgbr.invocation import command
from pgbr.util.text import format_bytes, pluralize
from pgbr.version import fingerprint

SKEW_WARNING_SECONDS, SKEW_FAILURE_SECONDS = 5.0, 300.0
CLOCK_ADVICE = "Synchronize both hosts' clocks with NTP."
START_ADVICE = f"Start a worker with `{command('runworker')}` or `{command('run')}`."


def check_clock_skew(seconds: float, subject: str) -> Finding | None:
    """Return a finding if a clock differs too much from the metadata database's, or None.

    Timestamps in the history come from the database, but an object store rejects requests from a host whose
    clock is far off.
    """
    message = f"The clock is {abs(seconds):.1f} s {'ahead of' if seconds > 0 else 'behind'} the database's."
    if abs(seconds) > SKEW_FAILURE_SECONDS:
        return failed(subject, message, CLOCK_ADVICE)
    return warning(subject, message, CLOCK_ADVICE) if abs(seconds) > SKEW_WARNING_SECONDS else None


def check_clock() -> Finding:
    return check_clock_skew(clock_ahead(), "clock") or ok("clock", "in sync with the metadata database")


def check_workers() -> Iterator[Finding]:
    for queue in Queue.values:
        yield _check_queue(queue)
    yield _check_upkeep()
    yield from _check_stalled_jobs()
    for row in live_workers(UPKEEP).order_by("host", "pid"):
        yield from _check_host(row)


def _check_queue(queue: str) -> Finding:
    """Check that a queue has a worker. Having none is a failure only if jobs are due."""
    subject, alive = f"worker ({queue})", live_workers(queue).count()
    due = QueuedJob.objects.filter(queue=queue, status=QueueStatus.PENDING, run_at__lte=Now())
    waiting = due.count()
    if alive:
        return ok(subject, f"{alive} running, {pluralize(waiting, 'job')} queued")
    if waiting:
        since = _format_time(due.aggregate(first=Min("run_at"))["first"])
        message = f"No worker is running. {pluralize(waiting, 'job')} queued, the oldest since {since}."
        return failed(subject, message, START_ADVICE)
    return warning(subject, "No worker is running. No jobs are queued.", START_ADVICE)


def _check_upkeep() -> Finding:
    alive = live_workers(UPKEEP).count()
    if alive:
        return ok(UPKEEP, f"{alive} running")
    message = "No maintenance process is running, so schedules, stalled job recovery and cleanup are paused."
    others = any(live_workers(queue).exists() for queue in Queue.values)
    return (failed if others else warning)(UPKEEP, message, START_ADVICE)


def _check_stalled_jobs() -> Iterator[Finding]:
    """Report stalled jobs, which any running upkeep process would have requeued within seconds."""
    cutoff = Now() - timedelta(seconds=3 * settings.STALE_SECONDS)
    stalled = QueuedJob.objects.filter(status=QueueStatus.ACTIVE, heartbeat_at__lt=cutoff)
    found = stalled.aggregate(first=Min("heartbeat_at"))["first"]
    if found:
        message = (
            f"{pluralize(stalled.count(), 'job')} stalled, with no heartbeat since {_format_time(found)}."
        )
        yield failed("jobs", message, f"A running worker requeues stalled jobs. {START_ADVICE}")


def _check_host(row: WorkerProcess) -> Iterator[Finding]:
    """Check the code version, clock, open file limit and disk space that a worker last reported.

    There is no report during its first 30 seconds.
    """
    report = row.facts if isinstance(row.facts, dict) else {}
    subject = f"worker on {row.host} (pid {row.pid})"
    if report:
        yield merge_findings(subject, list(_host_problems(report, subject)), _host_summary(report))


def _host_problems(report: dict[str, Any], subject: str) -> Iterator[Finding]:
    if report.get("code") != fingerprint():
        message = (
            f"The worker runs different code ({report.get('code')}) from this command ({fingerprint()})."
        )
        yield warning(subject, message, "Restart or upgrade the worker so that all versions match.")
    ahead, files, free = report.get("clock_ahead"), report.get("open_files"), report.get("scratch_free")
    if isinstance(ahead, int | float) and (skew := check_clock_skew(ahead, subject)):
        yield skew
    if isinstance(files, int) and 0 <= files < MIN_OPEN_FILES:
        yield warning(subject, f"The open file limit is only {files}.", FILES_ADVICE)
    if isinstance(free, int) and free < LOW_FREE_BYTES:
        message = f"{report.get('scratch')} has {format_bytes(free)} free."
        remedy = (
            "Free disk space there. Directory and tar dumps and their restores use it for temporary files."
        )
        yield (failed if free < MIN_FREE_BYTES else warning)(subject, message, remedy)


def _host_summary(report: dict[str, Any]) -> str:
    free = report.get("scratch_free")
    space = f", {format_bytes(free)} free at {report.get('scratch')}" if isinstance(free, int) else ""
    return f"runs the same code, clock and limits are OK{space}"


def _format_time(at: datetime | None) -> str:
    return f"{at:%Y-%m-%d %H:%M:%S} UTC" if at else "just now"
