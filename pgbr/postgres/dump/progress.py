"""Estimation of a dump's progress.

`pg_dump --verbose` reports when it starts a table and, in a parallel dump, when it finishes one. Tables are
weighted by size. Within a table, the server's count of the rows that it has sent is used. Without that count,
only uncompressed output is a measure, because one table can compress fifty times as well as another.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass

LARGE_OBJECTS = "large objects"
# Parallel workers write "pg_dump:", the space and the message separately, so they interleave.
PREFIX = r"(?:pg_dump:| )*"
STARTED = re.compile(PREFIX + r'dumping contents of table "(.+)"$')
STARTED_LARGE_OBJECTS = re.compile(PREFIX + r"saving large objects")
FINISHED = re.compile(PREFIX + r"finished item \d+ TABLE DATA (.+)$")
FINISHED_LARGE_OBJECTS = re.compile(PREFIX + r"finished item \d+ BLOBS? ")
STEP = re.compile(PREFIX + r"((?:reading|finding|flagging|saving) .+)$")
# Even an empty table takes some time. Without a minimum, a database of empty tables would show no progress.
MIN_WEIGHT = 8192
# Uncompressed output bytes per table byte, assumed until the actual ratio has been measured.
INITIAL_RATIO = 0.8
# The remaining time is estimated only while unmeasured tables are at most this fraction of the work done.
MAX_UNMEASURED = 0.25
MAX_SHARE = 0.99


@dataclass(frozen=True)
class TableStarted:
    """pg_dump started dumping a table ("schema.table") or the large objects."""

    table: str


@dataclass(frozen=True)
class TableFinished:
    """A parallel dump finished a table. pg_dump reports this name without the schema."""

    name: str


@dataclass(frozen=True)
class DumpStep:
    """A preparatory step in pg_dump's own words, such as "reading indexes"."""

    text: str


def parse_progress_line(line: str) -> TableStarted | TableFinished | DumpStep | None:
    """Return the progress event in a line of `pg_dump --verbose` output, if any."""
    line = line.rstrip("\r\n")
    if match := STARTED.match(line):
        return TableStarted(match[1])
    if STARTED_LARGE_OBJECTS.match(line):
        return TableStarted(LARGE_OBJECTS)
    if match := FINISHED.match(line):
        return TableFinished(match[1])
    if FINISHED_LARGE_OBJECTS.match(line):
        return TableFinished(LARGE_OBJECTS)
    if match := STEP.match(line):
        return DumpStep(match[1])
    return None


class DumpProgress:
    """The progress of one dump, accumulated from its stderr lines and output size.

    `weights` comes from `pgbr.postgres.dump.selected_objects.table_sizes`, `codec` from
    `DumpFlags.compression` and `jobs` from the flags. This class is not thread-safe: the caller must lock
    between the thread that reads stderr and the one that counts bytes.
    """

    def __init__(self, weights: Mapping[str, int], codec: str = "none", jobs: int = 1) -> None:
        self._weights = {name: max(size, MIN_WEIGHT) for name, size in weights.items()}
        self._total = sum(self._weights.values())
        self._is_compressed = codec != "none"
        self._copied: Mapping[str, float] = {}
        self._parallel = jobs > 1
        self._max_running = 2 * jobs + 1  # a start can be logged before the previous finish
        self._running: dict[str, int] = {}
        self._done: set[str] = set()
        self._done_weight = 0
        self._highest = 0.0
        self.bytes = 0
        self.step = ""

    @property
    def current(self) -> tuple[str, ...]:
        """Return the tables being dumped, in the order in which they were started."""
        return tuple(self._running)

    @property
    def tables_done(self) -> int:
        return len(self._done - {LARGE_OBJECTS})

    @property
    def tables_total(self) -> int:
        return len(self._weights.keys() - {LARGE_OBJECTS})

    def feed(self, line: str) -> bool:
        """Process a line of stderr and return whether it affects the displayed progress."""
        event = parse_progress_line(line)
        if isinstance(event, TableStarted):
            self._start(event.table)
        elif isinstance(event, TableFinished):
            self._finish_named(event.name)
        elif isinstance(event, DumpStep):
            self.step = event.text
        return event is not None

    def advance(self, total_bytes: int) -> None:
        """Record the total number of bytes that the dump has written so far."""
        self.bytes = max(self.bytes, total_bytes)

    def measure(self, copied: Mapping[str, float]) -> None:
        """Record the fraction of their rows that the server has sent, for the tables where it is known."""
        self._copied = copied

    def share(self) -> float:
        """Return the completed fraction, from 0 to 0.99.

        It never decreases. Only the caller knows when the dump is complete.
        """
        if self._total:
            self._highest = max(self._highest, min(self._reached() / self._total, MAX_SHARE))
        return self._highest

    def is_reliable(self) -> bool:
        """Return whether `share` is close enough to the truth to estimate the remaining time from it."""
        return self._counts_bytes() or self._unmeasured() <= self._reached() * MAX_UNMEASURED

    def _counts_bytes(self) -> bool:
        return not self._is_compressed and self.bytes > 0

    def _unmeasured(self) -> int:
        """Return the weight of the running tables for which the server has reported nothing."""
        return sum(self._weights.get(table, 0) for table in self._running.keys() - self._copied.keys())

    def _reached(self) -> float:
        reached = float(self._done_weight)
        for table in self._running:
            reached += self._weights.get(table, 0) * self._copied.get(table, 0.0)
        if self._counts_bytes():
            unmeasured = self._unmeasured()
            since = self.bytes - min(self._running.values(), default=self.bytes)
            reached += unmeasured * _fraction(since, unmeasured * self._output_ratio())
        return reached

    def _output_ratio(self) -> float:
        """Return the expected bytes of dump output per byte of table size.

        The ratio is assumed at first, and measured once enough of the dump is done.
        """
        first_start = min(self._running.values(), default=self.bytes)
        if self._done_weight > self._total / 50 and first_start > 0:
            return first_start / self._done_weight
        return INITIAL_RATIO

    def _start(self, table: str) -> None:
        if not self._parallel:
            for running in list(self._running):
                if running != table:
                    self._finish(running)
        if table not in self._done:
            self._running.setdefault(table, self.bytes)
        if len(self._running) > self._max_running:
            del self._running[next(iter(self._running))]
        self.step = f"dumping {table}"

    def _finish_named(self, name: str) -> None:
        for table in self._running:
            if table == name or table.endswith(f".{name}"):
                self._finish(table)
                return

    def _finish(self, table: str) -> None:
        del self._running[table]
        if table in self._weights:  # unknown names are not stored: they could be unlimited
            self._done.add(table)
            self._done_weight += self._weights[table]


def _fraction(so_far: float, expected: float) -> float:
    """Estimate the completed fraction of a task from its actual and expected output.

    The result is linear up to 0.8, then approaches 1 without reaching it.
    """
    if expected <= 0 or so_far <= 0:
        return 0.0
    ratio = so_far / expected
    return ratio if ratio <= 0.8 else 1 - 0.2 * math.exp((0.8 - ratio) / 0.2)


def bytes_per_second(bytes_before: int, bytes_now: int, seconds: float) -> float:
    """Return the bytes per second between two samples, or 0 if no time has passed."""
    return max(bytes_now - bytes_before, 0) / seconds if seconds > 0 else 0.0


def seconds_left(share: float, elapsed: float) -> float | None:
    """Estimate the remaining seconds from the average speed, or return None if it is too early."""
    if share < 0.02 or elapsed < 1:
        return None
    return elapsed * (1 - share) / share
