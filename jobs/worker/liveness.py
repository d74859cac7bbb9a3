"""Liveness signals that work without the database.

Child processes report to their supervisor through shared memory. The worker as a whole reports to a container
health check or service manager through a file.
"""

from __future__ import annotations

import logging
import mmap
import os
import socket
import time
from contextlib import suppress
from pathlib import Path

MAX_FILE_AGE = 86400.0  # seconds; a file this old was left by a killed worker

log = logging.getLogger(__name__)


class Liveness:
    """The time a process last ran its loop, in memory shared with its supervisor.

    The process calls `beat` before and after each iteration, so the second call means that it has completed
    one.
    """

    def __init__(self) -> None:
        self._shared = memoryview(mmap.mmap(-1, 24)).cast("d")
        self._shared[0] = time.monotonic()

    def reset(self) -> None:
        """Reset the beat and job counts for a newly forked process."""
        self._shared[1] = self._shared[2] = 0

    def beat(self) -> None:
        if self._shared[1]:  # Replacements that never finish an iteration must not keep the worker healthy.
            self._shared[0] = time.monotonic()
        self._shared[1] += 1

    def set_running_jobs(self, count: int) -> None:
        self._shared[2] = count

    @property
    def has_running_jobs(self) -> bool:
        return self._shared[2] > 0

    @property
    def is_ready(self) -> bool:
        return self._shared[1] > 1

    @property
    def last_beat(self) -> float:
        """The time at which the process last ran its loop.

        It comes from time.monotonic(), which all processes on a host share.
        """
        return float(self._shared[0])


class Demand:
    """A flag in shared memory with which one child process asks the supervisor to run another."""

    def __init__(self) -> None:
        self._shared = mmap.mmap(-1, 1)

    def set(self, is_needed: bool) -> None:
        self._shared[0] = is_needed

    @property
    def is_set(self) -> bool:
        return bool(self._shared[0])


class LivenessFile:
    """The file `worker-<host>-<pid>.alive`, whose mtime is when the worker was last healthy."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / f"worker-{socket.gethostname()}-{os.getpid()}.alive"
        self._write_failed = False

    def touch(self) -> None:
        """Update the liveness file's mtime. A full or read-only disk is logged once and is not fatal."""
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.path.touch()
            self._write_failed = False
        except OSError as error:
            if not self._write_failed:
                log.warning("cannot write %s, so health checks will fail: %s", self.path, error)
            self._write_failed = True

    def remove(self) -> None:
        with suppress(OSError):
            self.path.unlink()

    def remove_stale(self) -> None:
        """Delete old liveness files left by killed workers."""
        with suppress(OSError):
            for path in self.path.parent.glob("worker-*.alive"):
                if time.time() - path.stat().st_mtime > MAX_FILE_AGE:
                    path.unlink()
