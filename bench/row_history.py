"""Measure row histories and the search by table against pg_waldump, and a one-row revert, on pgbench's WAL.

    python -m bench.row_history [--sizes MB ...] [--major N] [--json FILE]
    python -m bench.row_history --web [--other CHECKOUT] [--rounds N] [...]

Each period starts at the base backup. The results are checked against pgbench's own table of transactions.
With --web, `bench.web_history` measures a web application's WAL instead. The search and the preview of twelve
transactions run in each of the --rounds. With --other and --sizes 350, a round takes about 90 seconds.
"""

from __future__ import annotations

import argparse
import json
import subprocess
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

import bench.disk  # noqa: F401
from bench.installation import GRANT_PRIVILEGES
from bench.instance import Instance, job_seconds, running_instance
from bench.pgbench_wal import SCALE, Mark, write_wal
from bench.processes import MB, cpu_and_peak, own_processes, stable_memory
from bench.report import Aim, Section, add_json_option, at_most, conclude
from bench.termination import exit_on_sigterm
from bench.web_history import measure_web
from pgbr.postgres.wal.lsn import format_lsn
from tests import servers

BASELINE = "pg_waldump"
SEARCH, QUIET, HOT = "search of a quiet table", "history of a quiet table", "history of the hottest table"
TEXT = "text in all tables"
TEXT_AIM = 3  # relative to the hottest table's history
PREVIEW_AIM = 2  # relative to the revert, which lists no nearby transactions
CPU_AIMS = {SEARCH: 2, QUIET: 2, HOT: 6}
MEMORY_AIM, GROWTH_AIM = 500, 1.2
ACCOUNTS = "aid<=100"
# pgbench records when a transaction began. One that was running at the end may or may not have committed.
UPDATES = f"""
SELECT count(*) FILTER (WHERE mtime < %(end)s - interval '1 s'), count(*) FROM pgbench_history
WHERE {ACCOUNTS} AND mtime <= %(end)s
"""


@dataclass(frozen=True)
class Line:
    size: int
    way: str
    cpu: float
    ratio: float
    memory: int


@dataclass(frozen=True)
class Revert:
    size: int
    seconds: float
    scratch: int
    preview: float


@dataclass
class Trial:
    """The methods on the WAL between two marks. `data` is the source's directory, which still has it."""

    instance: Instance
    url: str
    programs: Path
    data: Path
    size: int
    start: Mark
    end: Mark
    newest: str = ""  # the last update of the quiet table

    def compare(self, idle: float) -> list[Line]:
        """`idle` is the worker's memory before its first history, in MB."""
        ways = {
            BASELINE: self._dump,
            SEARCH: self._search,
            QUIET: self._quiet,
            HOT: self._hot,
            TEXT: self._text,
        }
        lines: list[Line] = []
        for way, run in ways.items():
            workers = own_processes(self.instance.worker) if way in (QUIET, HOT, TEXT) else []
            seconds, memory = cpu_and_peak(run, workers)
            baseline = lines[0].cpu if lines else seconds
            lines.append(
                Line(
                    self.size,
                    way,
                    round(seconds, 2),
                    round(seconds / baseline, 2),
                    round(max(memory - idle, 0)),
                )
            )
            print(lines[-1], flush=True)
        return lines

    def revert(self) -> Revert:
        with self.instance.scratch_samples() as samples:
            job = self.instance.result(
                "enqueue_repair", "source", "--transaction", self.newest, "--yes", "--wait"
            )
        _require(self._query("SELECT name FROM plans WHERE id = %s", [self.end.updates]) == ("pro",))
        self.instance.run("undo", job["id"], "--yes")
        preview = self.instance.result("repair", "source", "--transaction", self.newest, "--preview")
        _require(bool(preview["repair"]["result"]["nearby"]["others"]))
        scratch = round(max(samples) / MB)
        return Revert(self.size, round(job_seconds(job), 1), scratch, round(job_seconds(preview), 1))

    def _dump(self) -> None:
        span = [f"--start={format_lsn(self.start.lsn)}", f"--end={format_lsn(self.end.lsn)}"]
        argv = [str(self.programs / "pg_waldump"), f"--path={self.data}", *span]
        subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)

    def _search(self) -> None:
        lines = self.instance.run("list_transactions", *self._options("plans"), "--json").splitlines()
        _require(len(lines) == self.end.updates)
        self.newest = json.loads(lines[0])["id"]

    def _quiet(self) -> None:
        _require(self._history("plans", "--where=name=free") == self.end.updates)

    def _hot(self) -> None:
        fewest, most = self._query(UPDATES, {"end": self.end.time})
        _require(0 < fewest <= self._history("pgbench_accounts", f"--where={ACCOUNTS}") <= most)

    def _text(self) -> None:
        _require(self._history("", "--search=FREE") == self.end.updates)

    def _history(self, table: str, condition: str) -> int:
        job = self.instance.result("row_history", *self._options(table), condition, "--wait")
        _require(job["history"]["complete"])
        return len(job["history"]["entries"])

    def _options(self, table: str) -> list[str]:
        period = ["--since", self.start.time.isoformat(), "--until", self.end.time.isoformat()]
        return ["source", "--table", table, *period, "--limit", "10000"]

    def _query(self, statement: str, parameters: Any) -> Any:
        with psycopg.connect(self.url) as conn:
            return conn.execute(statement, parameters).fetchone()


def _require(is_right: bool) -> None:
    if not is_right:
        raise AssertionError("The result differs from what was written.")


def measure(trials: list[Trial], version: str, file: Path | None) -> None:
    idle = stable_memory(own_processes(trials[0].instance.worker)).total
    lines = [line for trial in trials for line in trial.compare(idle)]
    reverts = [trial.revert() for trial in trials]
    aims: list[Aim] = [at_most("the worker's growth", max(line.memory for line in lines), MEMORY_AIM, " MB")]
    for way, limit in CPU_AIMS.items():
        own = [line for line in lines if line.way == way]
        aims += [at_most(f"{way} / {BASELINE} at {line.size:,} MB", line.ratio, limit, "x") for line in own]
        growth = (own[-1].cpu / own[-1].size) / (own[0].cpu / own[0].size)
        aims.append(at_most(f"{way} per MB, largest / smallest size", growth, GROWTH_AIM, "x"))
    for revert in reverts:
        seconds = {line.way: line.cpu for line in lines if line.size == revert.size}
        at_size = f"at {revert.size:,} MB"
        aims.append(at_most(f"{TEXT} / {HOT} {at_size}", seconds[TEXT] / seconds[HOT], TEXT_AIM, "x"))
        aims.append(at_most(f"preview / revert {at_size}", revert.preview / revert.seconds, PREVIEW_AIM, "x"))
    sections = [
        Section("Reading", lines, "CPU seconds, and the worker's growth in MB."),
        Section("Reverting one row", reverts, "Sizes are in MB."),
    ]
    conclude("row_history", sections, aims, file, server=version, scale=SCALE, rounds=1)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.row_history", description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", help="MB of WAL (default: 500 5000, or 350 3500)")
    parser.add_argument("--web", action="store_true", help="use a web application's workload")
    parser.add_argument("--other", type=Path, metavar="CHECKOUT", help="with --web, compare with this one")
    parser.add_argument("--rounds", type=int, default=3, help="with --web, the rounds (default: 3)")
    parser.add_argument("--major", type=int, default=17, help="PostgreSQL major version (default: 17)")
    add_json_option(parser)
    given = parser.parse_args()
    exit_on_sigterm()
    if given.web:
        measure_web(sorted(given.sizes or [350, 3500]), given.major, given.other, given.rounds, given.json)
        return
    server, sizes = servers.private(given.major), sorted(given.sizes or [500, 5000])
    try:
        url, programs = server.create_database("source"), server.cluster.tools.bin
        server.execute(GRANT_PRIVILEGES)
        with running_instance() as instance:
            start, *ends = write_wal(instance, url, programs, sizes)
            trial = partial(Trial, instance, url, programs, server.cluster.data)
            trials = [trial(size, start, end) for size, end in zip(sizes, ends, strict=True)]
            measure(trials, ".".join(map(str, server.version)), given.json)
    finally:
        servers.discard(server)


if __name__ == "__main__":
    main()
