"""The cost of one step: the CPU time of each party, the growth of memory, and the round trips."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from bench.instance import sampled
from bench.processes import Cpu, children, cpu, megabytes, own_processes
from bench.shapes.growth import Cost
from tests.delaying_proxy import DelayingProxy

# The first query of pg_dump, pg_dumpall and pg_restore.
TOOL_QUERY = b"SELECT pg_catalog.set_config('search_path', '', false);\0"
SAMPLE_SECONDS = 0.1


class CountingProxy(DelayingProxy):
    """A proxy that counts the round trips of pgbr's own sessions apart from those of PostgreSQL's tools."""

    def __init__(self, port: int, seconds: float) -> None:
        self._tools: set[Any] = set()
        self.tool_trips = 0
        super().__init__(port, seconds)

    def _upwards(self, pair: Any, data: bytes) -> bool:
        with self._lock:
            if data.endswith(TOOL_QUERY):
                self._tools.add(pair)
            if pair in self._tools and pair not in self._asking:
                self.tool_trips += 1
        return super()._upwards(pair, data)


@dataclass
class Meter:
    """Measures the processes with these ids. `commands` has those of the commands that are running."""

    worker: int
    web: int
    server: int
    metadata: int
    proxy: CountingProxy
    commands: list[int] = field(default_factory=list)

    @contextmanager
    def measuring(self) -> Iterator[Cost]:
        """Yield a cost that is filled in when the block ends, in seconds and MB."""
        pids = [*own_processes(self.worker), *own_processes(self.web)]
        cost: Cost = {}
        before = self._counters()
        worker_before = self._worker_cpu()
        with sampled(lambda: _resident([*pids, *self.commands]), SAMPLE_SECONDS) as samples:
            yield cost
        for name, value in self._counters().items():
            cost[name] = round(value - before[name], 2)
        spent = [now.since(worker_before.get(pid, Cpu(0, 0))) for pid, now in self._worker_cpu().items()]
        cost["worker"] = round(sum(each.own for each in spent), 2)
        cost["tools"] = round(sum(each.tools for each in spent), 2)
        cost["memory"] = round(max(samples) - samples[0])

    def _worker_cpu(self) -> dict[int, Cpu]:
        """Return the CPU time by process, because the one that streams WAL comes and goes."""
        return {pid: cpu([pid]) for pid in children(self.worker)}

    def _counters(self) -> Cost:
        return {
            "seconds": time.monotonic(),
            "command": cpu([os.getpid()]).tools,
            "web": _all_cpu(self.web),
            "server": _all_cpu(self.server),
            "metadata": _all_cpu(self.metadata),
            "trips": self.proxy.round_trips - self.proxy.tool_trips,
            "tool trips": self.proxy.tool_trips,
        }


def _resident(pids: list[int]) -> float:
    """Return the MB of these processes. Only differences count, so shared pages need not be divided."""
    total = 0.0
    for pid in pids:
        with suppress(OSError):
            total += megabytes(pid, "status", "VmRSS:")
    return total


def _all_cpu(parent: int) -> float:
    """Return the CPU time of a process and of its children, including those that have exited."""
    used = cpu(own_processes(parent))
    return used.own + used.tools
