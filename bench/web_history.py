"""The part of `bench.row_history` that reads a web application's WAL."""

from __future__ import annotations

import json
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import median

from bench.installation import GRANT_PRIVILEGES
from bench.instance import Instance, new_instance
from bench.processes import cpu_and_peak, own_processes, stable_memory
from bench.report import Aim, Section, at_most, conclude, format_range, ratio_with_range
from bench.web_wal import MISTAKES, WRONG_NAME, Day, write_day
from pgbr.postgres.wal.lsn import format_lsn
from tests import servers

BASELINE, SEARCH, HISTORY = "pg_waldump", "search of all tables", "history of a busy table"
ONE, TWELVE = "preview of one row", "preview of twelve transactions"
CPU_AIMS = {SEARCH: 3.5, TWELVE: 6}
OTHER_AIMS = {HISTORY: 1, SEARCH: 0.75, ONE: 1, TWELVE: 0.6}  # relative to release 1.5.0
MEMORY_AIM = 500
FIRST_MATCH_AIM = 0.1  # of the search's time, at the largest size
OWN, OTHER = "this", "other"
# A preview would reuse the rows of an equal one.
FORGET_PREVIEWS = "from jobs.models import RepairChunk; RepairChunk.objects.all().delete()"


@dataclass(frozen=True)
class Line:
    size: int
    checkout: str
    way: str
    cpu: float
    ratio: float
    memory: int


@dataclass(frozen=True)
class FirstMatch:
    size: int
    first: float
    total: float


@dataclass
class Trial:
    """The methods on one day's WAL. `data` is the source's directory, which still has it."""

    instance: Instance
    programs: Path
    data: Path
    day: Day
    size: int
    ids: list[str] = field(default_factory=list)  # of the mistakes, newest first
    first_match: FirstMatch | None = None

    def compare(self, checkout: str, ways: dict[str, Callable[[], None]]) -> Iterator[Line]:
        """Run each method on a new worker, between two runs of pg_waldump."""
        before, _ = cpu_and_peak(self._dump, [])
        for way, run in ways.items():
            with self.instance.working():
                self._wait_for_worker()
                self.instance.run("shell", "--command", FORGET_PREVIEWS)
                workers = own_processes(self.instance.worker)
                idle = stable_memory(workers).total
                seconds, peak = cpu_and_peak(run, workers)
            after, _ = cpu_and_peak(self._dump, [])
            ratio = 2 * seconds / (before + after)
            line = Line(self.size, checkout, way, round(seconds, 2), round(ratio, 2), round(peak - idle))
            print(line, flush=True)
            yield line
            before = after

    def search(self) -> None:
        """Read the command's text through a pipe, and note when it first has the last mistake."""
        began, first = time.monotonic(), 0.0
        options = [*self._options(), f"--search={WRONG_NAME.lower()}", "--wait", "--verbosity=0"]
        with self.instance.start("row_history", *options, stdout=subprocess.PIPE) as command:
            lines = []
            for line in command.stdout or ():
                lines.append(line)
                if not first and f"updated id={MISTAKES} in public.users" in line:
                    first = time.monotonic() - began
        _require(any(line.startswith(f"Found {MISTAKES} transactions in all") for line in lines))
        _require("incomplete" not in "".join(lines))
        self.first_match = FirstMatch(self.size, round(first, 1), round(time.monotonic() - began, 1))

    def history(self) -> None:
        job = self.instance.result(
            "row_history", *self._options(), "--table=users", f"--where=name={WRONG_NAME}", "--wait"
        )
        self.ids = [entry["transaction"] for entry in job["history"]["entries"]]
        _require(len(self.ids) == MISTAKES)

    def preview_one(self) -> None:
        self._preview(self.ids[-1:])

    def preview_twelve(self) -> None:
        self._preview(self.ids)

    def _preview(self, ids: list[str]) -> None:
        job = self.instance.result("repair", "source", "--transaction", ",".join(ids), "--preview")
        (table,) = job["repair"]["result"]["tables"]
        _require(table["updated"] == len(ids), json.dumps(table))

    def _wait_for_worker(self) -> None:
        """Run a job that has almost no WAL to read, so that all of the worker's processes exist."""
        start = self.day.since.isoformat()
        self.instance.run("row_history", "source", "--table=quiet_1", f"--until={start}", "--wait")

    def _dump(self) -> None:
        span = [f"--start={format_lsn(self.day.start_lsn)}", f"--end={format_lsn(self.day.end_lsn)}"]
        argv = [str(self.programs / "pg_waldump"), f"--path={self.data}", *span]
        subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)

    def _options(self) -> list[str]:
        return ["source", "--since", self.day.since.isoformat(), "--until", self.day.until.isoformat()]


def _require(is_right: bool, details: str = "") -> None:
    if not is_right:
        raise AssertionError(f"The result differs from what was written. {details}")


def measure_day(trial: Trial, other: Path | None, rounds: int) -> list[Line]:
    """Return a line for each run. The checkouts take turns to go first. Only `CPU_AIMS` are repeated."""
    trials = {OWN: trial}
    if other:
        trials[OTHER] = replace(trial, instance=replace(trial.instance, checkout=other))
    lines: list[Line] = []
    for number in range(rounds):
        for checkout in sorted(trials, reverse=number % 2 == 0):
            one = trials[checkout]
            ways = {
                HISTORY: one.history,
                SEARCH: one.search,
                ONE: one.preview_one,
                TWELVE: one.preview_twelve,
            }
            lines += one.compare(checkout, {way: ways[way] for way in (CPU_AIMS if number else ways)})
    return lines


def by_method(runs: list[Line]) -> dict[tuple[int, str, str], list[Line]]:
    groups = defaultdict(list)
    for run in runs:
        groups[run.size, run.checkout, run.way].append(run)
    return groups


def median_of(runs: list[Line]) -> Line:
    return replace(
        runs[0],
        cpu=median(run.cpu for run in runs),
        ratio=median(run.ratio for run in runs),
        memory=max(run.memory for run in runs),
    )


def aims_of(runs: list[Line], first_matches: list[FirstMatch]) -> Iterator[Aim]:
    groups = by_method(runs)
    for (size, checkout, way), group in groups.items():
        line = median_of(group)
        at_size = f"at {size:,} MB"
        if checkout == OTHER:
            own = [run.cpu for run in groups[size, OWN, way]]
            relative, lowest, highest = ratio_with_range(own, [run.cpu for run in group])
            what = f"{way} / the other checkout's {at_size}"
            yield at_most(what, relative, OTHER_AIMS[way], "x", format_range(lowest, highest))
            continue
        if way in CPU_AIMS:
            yield at_most(f"{way} / {BASELINE} {at_size}", line.ratio, CPU_AIMS[way], "x")
        if way == SEARCH:
            yield at_most(f"the worker's growth in a search {at_size}", line.memory, MEMORY_AIM, " MB")
    last = first_matches[-1]
    yield at_most(f"first match / search at {last.size:,} MB", last.first / last.total, FIRST_MATCH_AIM, "x")


def measure_web(sizes: list[int], major: int, other: Path | None, rounds: int, file: Path | None) -> None:
    lines: list[Line] = []
    first_matches: list[FirstMatch] = []
    for size in sizes:
        server = servers.private(major)
        version = ".".join(map(str, server.version))
        try:
            url = server.create_database("source")
            server.execute(GRANT_PRIVILEGES)
            with new_instance() as instance:
                with instance.working():
                    day = write_day(instance, url, size)
                    # This waits for the last WAL. Otherwise the first method would pay for storing it.
                    since = f"--since={day.since.isoformat()}"
                    instance.run("row_history", "source", "--table=quiet_1", since, "--wait")
                trial = Trial(instance, server.cluster.tools.bin, server.cluster.data, day, size)
                lines += measure_day(trial, other, rounds)
                first_matches += filter(None, [trial.first_match])
        finally:
            servers.discard(server)
    report(lines, first_matches, version, file)


def report(runs: list[Line], first_matches: list[FirstMatch], version: str, file: Path | None) -> None:
    groups = by_method(runs).values()
    lines = [median_of(group) for group in groups]
    sections = [
        Section("Reading", lines, "Median CPU seconds, and the worker's growth in MB."),
        Section("The first match", first_matches, "Seconds until a pipe has the last mistake, and the end."),
    ]
    aims = list(aims_of(runs, first_matches))
    conclude("web_history", sections, aims, file, server=version, rounds=max(map(len, groups)))
