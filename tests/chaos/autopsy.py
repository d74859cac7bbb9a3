"""Diagnostics for jobs that never finish: their processes, database sessions and thread stacks."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from jobs.models import QueuedJob
from tests.chaos.flows.scene import Scene

ACTIVITY = """
SELECT format('%s %s %s %s/%s since %s: %s', application_name, datname, state, wait_event_type, wait_event,
    query_start, left(query, 100)) FROM pg_stat_activity WHERE application_name LIKE 'pgbr/%'
"""
WRITTEN_SECONDS = 5.0  # The time allowed for a process to write its stack traces.
LONGEST = 20_000  # The maximum characters of stack traces per worker.


def autopsy(scene: Scene) -> Iterator[str]:
    """Yield diagnostic lines for the run's log. This aborts the workers to get their stack traces."""
    for job in QueuedJob.objects.filter(status__in=["pending", "active"]):
        yield f"job {job.pk} is {job.status}, held by {job.locked_by}, last heard of at {job.heartbeat_at}"
    for server in scene.stage.servers:
        with server.session() as session:
            yield from (f"{server.name}: {line}" for (line,) in session.execute(ACTIVITY.encode()).fetchall())
    for worker in scene.stage.workers:
        yield from (f"{worker.name}: {line}" for line in map(_process, worker.pids()) if line)
    for worker in scene.stage.workers:
        if worker.running is not None:
            before = len(worker.running.text())
            worker.running.signal(signal.SIGABRT, worker.running.python_pids())
            time.sleep(WRITTEN_SECONDS)
            yield f"{worker.name}: {worker.running.text()[before:][:LONGEST]}"


def _process(pid: int) -> str:
    with suppress(OSError):
        place = Path(f"/proc/{pid}")
        fields = (place / "stat").read_text().rpartition(")")[2].split()
        command = (place / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
        return f"{pid} {fields[0]} {(place / 'wchan').read_text()} {command[:150]}"
    return ""
