"""Periodic sampling of each process's memory, file descriptors, threads and connections.

The values are read from /proc (Linux only), so the processes do not have to cooperate.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from bench.processes import megabytes
from tests.processes import descriptors

# Seconds per recorded value, and seconds between the samples of which that value is the minimum.
RECORD_SECONDS, SAMPLE_SECONDS = 10.0, 1.0
ESTABLISHED = "01"
FIGURES = ("rss", "private", "descriptors", "threads", "connections")


@dataclass(frozen=True)
class Sample:
    """One sample of a process's resource usage.

    `rss` and `private` (memory shared with no other process) are in MB of 10**6 bytes. `connections` counts
    connections to the metadata database.
    """

    rss: float
    private: float
    descriptors: int
    threads: int
    connections: int

    def lowest(self, other: Sample) -> Sample:
        return Sample(*(min(getattr(self, name), getattr(other, name)) for name in FIGURES))


@dataclass
class Sampler:
    """A sampler that records each process's minimum resource usage in every ten-second interval.

    The minimum is what a process holds when it is nearly idle, and a leak raises it. Sampling runs in a
    thread from `start` until `stop`. Nothing more is recorded for a process that has exited.
    """

    pids: Mapping[str, int]
    port: int
    found: dict[str, list[tuple[float, Sample]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._done = threading.Event()
        self._began = time.monotonic()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._done.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._done.is_set():
            lowest = self._several()
            for name, look in lowest.items():
                self.found.setdefault(name, []).append((time.monotonic() - self._began, look))

    def _several(self) -> dict[str, Sample]:
        until, lowest = time.monotonic() + RECORD_SECONDS, dict[str, Sample]()
        while time.monotonic() < until and not self._done.wait(SAMPLE_SECONDS):
            sockets = sockets_to(self.port)
            for name, pid in self.pids.items():
                with suppress(OSError):
                    look = sample_process(pid, sockets)
                    lowest[name] = look.lowest(lowest.get(name, look))
        return lowest


def sample_process(pid: int, sockets: set[str]) -> Sample:
    open_ones = descriptors(pid)
    rollup = ("smaps_rollup", "Private_Clean:"), ("smaps_rollup", "Private_Dirty:")
    status = Path(f"/proc/{pid}/status").read_text()
    return Sample(
        rss=megabytes(pid, "smaps_rollup", "Rss:"),
        private=sum(megabytes(pid, file, name) for file, name in rollup),
        descriptors=len(open_ones),
        threads=int(re.findall(r"^Threads:\s+(\d+)", status, re.MULTILINE)[0]),
        connections=sum(target in sockets for target in open_ones),
    )


def sockets_to(port: int) -> set[str]:
    """Return the established TCP connections to `port`, as link targets in /proc/PID/fd."""
    found = set()
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        fields = line.split()
        if fields[3] == ESTABLISHED and int(fields[2].partition(":")[2], 16) == port:
            found.add(f"socket:[{fields[9]}]")
    return found
