"""Noticing that a temporary server is stuck: it uses no CPU, waits for no disk and writes no checkpoint."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from jobs.runtime.interface import JobFailed
from pgbr.postgres.servers.postmaster import process_usage
from pgbr.util.text import format_duration

STUCK_SECONDS = 300.0
# Samples are counted instead of seconds, so that time in which pgbr itself was busy or paused does not count.
SAMPLES = 100
IDLE_CPU_SECONDS = 0.5  # Within `STUCK_SECONDS`, the timers of an idle server need much less.


class IdleWatch:
    """The activity of the server with the process `pid`. If it cannot be measured, `log` gets a warning."""

    def __init__(self, pid: int, data: Path, log: Callable[[str], object]) -> None:
        self._pid = pid
        self._control_file = data / "global" / "pg_control"
        self._log = log
        self._sampled_at = time.monotonic()
        self._idle_samples = 0
        self._cpu_seconds = 0.0
        self._checkpoint_at = 0.0

    def reset(self) -> None:
        """Record that the server has made progress, or may have waited for pgbr."""
        self._idle_samples = 0

    def check(self, advice: str) -> None:
        """Raise `JobFailed` if the server has been idle for `STUCK_SECONDS`. Call it often while waiting."""
        if time.monotonic() - self._sampled_at < STUCK_SECONDS / SAMPLES:
            return
        self._sampled_at = time.monotonic()
        self._idle_samples += 1
        with suppress(OSError):
            written_at = self._control_file.stat().st_mtime
            if written_at != self._checkpoint_at:
                self._checkpoint_at = written_at
                self.reset()
        usage = process_usage(self._pid)
        if usage is None:
            if self._idle_samples == SAMPLES:
                self._log(
                    f"pgbr: The temporary server has shown no progress for {format_duration(STUCK_SECONDS)}. "
                    "This host does not show whether it works. If it uses no CPU or disk, cancel the job."
                )
            return
        # The sum falls when a process exits.
        if usage.waits_for_disk or abs(usage.cpu_seconds - self._cpu_seconds) > IDLE_CPU_SECONDS:
            self._cpu_seconds = usage.cpu_seconds
            self.reset()
        if self._idle_samples >= SAMPLES:
            raise JobFailed(
                f"The temporary server is stuck. For {format_duration(STUCK_SECONDS)}, it was idle, waited "
                f"for neither a disk nor a download, and wrote no checkpoint. {advice}"
            )
