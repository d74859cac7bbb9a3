"""Snapshots of a process's memory and file descriptors, for finding out what has grown."""

from __future__ import annotations

import json
import os
import re
import tracemalloc
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.processes import MB
from tests.census import SIGNAL
from tests.processes import descriptors
from tests.waiting import until

MAX_LISTED = 12  # The maximum number of items listed per category.
# The alignment of glibc's malloc arenas and the size of a thread's stack, in bytes.
ARENA, STACK = 64 << 20, 8 << 20


@dataclass
class State:
    """A snapshot of one process.

    `mapped` has the resident bytes by mapped file or kind of memory, and `kinds` counts file descriptors by
    type. `census` and `trace` are written by `tests.census`, and are None for processes that do not write
    them.
    """

    mapped: Counter[str]
    kinds: Counter[str]
    census: dict[str, Any] | None = None
    trace: tracemalloc.Snapshot | None = None


def states(pids: Mapping[str, int], folder: Path) -> dict[str, State]:
    """Return a snapshot of each process. Those that handle the signal write details to `folder`."""
    asked = {pid for pid in pids.values() if _handles_census_signal(pid)}
    for pid in asked:
        os.kill(pid, SIGNAL)
    return {name: _state(pid, folder, asked=pid in asked) for name, pid in pids.items()}


def describe_growth(before: State, after: State) -> list[str]:
    """Return lines of text that describe what grew between two snapshots."""
    lines = [
        "mapped, MB: " + _format_increases(before.mapped, after.mapped, MB, 0.05),
        "descriptors: " + _format_increases(before.kinds, after.kinds, 1, 1),
    ]
    if before.census and after.census:
        old, new = before.census, after.census
        lines += [
            "objects: " + _format_increases(Counter(old["objects"]), Counter(new["objects"]), 1, 20),
            f"Python blocks: {old['blocks']} → {new['blocks']}; glibc: {old['malloc']} → {new['malloc']}",
            f"threads: {old['threads']} → {new['threads']}",
        ]
    if before.trace and after.trace:
        for each in after.trace.compare_to(before.trace, "traceback")[:MAX_LISTED]:
            lines += [f"{each.size_diff / 1000:+.0f} kB in {each.count_diff:+d}", *each.traceback.format()]
    return lines


def _state(pid: int, folder: Path, *, asked: bool) -> State:
    said, traced = folder / f"{pid}.json", folder / f"{pid}.trace"
    if not asked:
        return State(_mapped(pid), _kinds(pid))
    until(said.exists, f"{pid} reports its memory use")
    state = State(_mapped(pid), _kinds(pid), json.loads(said.read_text()))
    said.unlink()
    if traced.exists():
        state.trace = tracemalloc.Snapshot.load(str(traced))
        traced.unlink()
    return state


def _handles_census_signal(pid: int) -> bool:
    """Return whether the process has a handler for the census signal, which would otherwise kill it."""
    mask = re.search(r"^SigCgt:\s+([0-9a-f]+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return mask is not None and bool(int(mask[1], 16) >> (SIGNAL - 1) & 1)


def _mapped(pid: int) -> Counter[str]:
    found, name = Counter[str](), ""
    for line in Path(f"/proc/{pid}/smaps").read_text().splitlines():
        if place := re.match(r"([0-9a-f]+)-([0-9a-f]+) ", line):
            name = "".join(line.split(maxsplit=5)[5:]) or _memory(int(place[1], 16), int(place[2], 16))
        elif line.startswith("Rss:"):
            found[name] += int(line.split()[1]) * 1024
    return found


def _memory(start: int, end: int) -> str:
    """Guess the purpose of an anonymous mapping from its alignment and size."""
    if start % ARENA == 0:
        return "glibc arenas"
    return "thread stacks" if abs(end - start - STACK) < 1 << 16 else "memory"


def _kinds(pid: int) -> Counter[str]:
    return Counter(target.partition(":[")[0] for target in descriptors(pid))


def _format_increases(before: Counter[str], after: Counter[str], unit: float, least: float) -> str:
    by = {name: (after[name] - before[name]) / unit for name in after}
    most = sorted(by.items(), key=lambda pair: -pair[1])[:MAX_LISTED]
    return ", ".join(f"{name} {more:+.4g}" for name, more in most if more >= least) or "no growth"
