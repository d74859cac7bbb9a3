"""Signs of life that need no database: of a worker's processes to their supervisor, and of the whole worker
to a container's health check or a service manager."""

from __future__ import annotations

import logging
import mmap
import os
import socket
import time
from contextlib import suppress
from pathlib import Path

OLD = 86400.0  # seconds; whoever left such a file was killed

log = logging.getLogger(__name__)


class Pulse:
    """When a process last went round its loop, in memory that it shares with the one that forked it.

    It beats before and after each turn, so that with the second beat it has been round once."""

    def __init__(self) -> None:
        self._shared = memoryview(mmap.mmap(-1, 24)).cast("d")
        self._shared[0] = time.monotonic()

    def begin(self) -> None:
        """Another process has it from now on."""
        self._shared[1] = self._shared[2] = 0

    def beat(self) -> None:
        if self._shared[1]:  # Replacements that never finish a turn must not keep the worker healthy.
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
    def last(self) -> float:
        """As time.monotonic has it, which is one clock for all processes of a machine."""
        return float(self._shared[0])


class AliveFile:
    """`worker-<host>-<pid>.alive`: its time of change says when the worker was last seen well."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / f"worker-{socket.gethostname()}-{os.getpid()}.alive"
        self._in_trouble = False

    def touch(self) -> None:
        """A disk that is full or read-only must not end the worker: it is told once."""
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.path.touch()
            self._in_trouble = False
        except OSError as error:
            if not self._in_trouble:
                log.warning("%s cannot be written, so health checks fail: %s", self.path, error)
            self._in_trouble = True

    def remove(self) -> None:
        with suppress(OSError):
            self.path.unlink()

    def sweep(self) -> None:
        """Remove what killed workers left."""
        with suppress(OSError):
            for path in self.path.parent.glob("worker-*.alive"):
                if time.time() - path.stat().st_mtime > OLD:
                    path.unlink()
