"""Memory and CPU use of a worker's processes, excluding client tools, read from /proc (Linux)."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

MB = 10**6
GROWTH_LIMIT = 60.0  # MB that one backup may add to an idle worker.
TICK = os.sysconf("SC_CLK_TCK") if hasattr(os, "sysconf") else 100
# Indexes into the result of `_stat`. utime is followed by stime, and then by both values for terminated
# children.
PPID, UTIME = 1, 11


@dataclass
class Memory:
    """Memory use by process id, in MB (10**6 bytes).

    `pss` is a process's private memory plus its share of shared memory, so the sum over a worker's processes
    is the cost of that worker. `peak` is its peak resident size, with shared pages counted in full.
    """

    pss: dict[int, float] = field(default_factory=dict)
    peak: dict[int, float] = field(default_factory=dict)

    @property
    def total(self) -> float:
        return sum(self.pss.values())


@dataclass(frozen=True)
class Cpu:
    """CPU seconds used by the worker's own processes and by the client tools that have exited."""

    own: float
    tools: float

    def since(self, before: Cpu) -> Cpu:
        return Cpu(self.own - before.own, self.tools - before.tools)


def own_processes(supervisor: int) -> list[int]:
    """Return the pids of the supervisor and its children, without the tools that those start."""
    return [supervisor, *children(supervisor)]


def children(parent: int) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        with suppress(OSError, ValueError):
            if int(_stat(int(entry.name))[PPID]) == parent:
                found.append(int(entry.name))
    return found


def memory(pids: Iterable[int]) -> Memory:
    found = Memory()
    for pid in pids:
        with suppress(OSError):
            found.pss[pid] = megabytes(pid, "smaps_rollup", "Pss:")
            found.peak[pid] = megabytes(pid, "status", "VmHWM:")
    return found


def cpu(pids: Iterable[int]) -> Cpu:
    own = tools = 0.0
    for pid in pids:
        with suppress(OSError):
            times = _stat(pid)[UTIME : UTIME + 4]
            user, system, children_user, children_system = (int(value) / TICK for value in times)
            own, tools = own + user + system, tools + children_user + children_system
    return Cpu(own, tools)


def stable_memory(pids: Sequence[int], *, seconds: float = 1.0, tolerance: float = 0.5) -> Memory:
    """Return the memory use once its total has stayed within `tolerance` MB for `seconds`."""
    last, since = memory(pids), time.monotonic()
    while time.monotonic() - since < seconds:
        time.sleep(0.1)
        current = memory(pids)
        if abs(current.total - last.total) > tolerance:
            last, since = current, time.monotonic()
    return last


class Watch:
    """A background sampler that keeps the memory sample with the highest total."""

    def __init__(self, pids: Sequence[int], interval: float) -> None:
        self.highest = memory(pids)
        self.samples = 0
        self._pids = pids
        self._interval = interval
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        while not self._done.wait(self._interval):
            current = memory(self._pids)
            self.samples += 1
            if current.total > self.highest.total:
                self.highest = current

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._done.set()
        self._thread.join()


@contextmanager
def watched(pids: Sequence[int], interval: float = 0.05) -> Iterator[Watch]:
    """Sample memory use every `interval` seconds while the block runs."""
    watch = Watch(pids, interval)
    watch.start()
    try:
        yield watch
    finally:
        watch.stop()


def cpu_and_peak(run: Callable[[], None], workers: Sequence[int]) -> tuple[float, float]:
    """Return the CPU time of the commands that `run` starts and of a worker, and the worker's peak in MB."""
    before, commands = cpu(workers), cpu([os.getpid()])
    with watched(workers, interval=0.5) as watch:
        run()
    spent = cpu(workers).since(before)
    return spent.own + spent.tools + cpu([os.getpid()]).since(commands).tools, watch.highest.total


def _stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat that follow the name, starting with the state."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def megabytes(pid: int, file: str, name: str) -> float:
    """Return the value of the line `name` in /proc/PID/`file`, in MB of 10**6 bytes.

    Raise `OSError` if the file cannot be read or has no such line.
    """
    for line in Path(f"/proc/{pid}/{file}").read_text().splitlines():
        if line.startswith(name):
            return int(line.split()[1]) * 1024 / MB
    raise OSError(f"/proc/{pid}/{file} has no {name}")
