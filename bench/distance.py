"""Compare the main jobs with the PostgreSQL tools alone when the database is far away.

    python -m bench.distance [--tables N] [--delay MS] [--rounds N] [--jobs NAME ...] [--json FILE]

A proxy delays each of the server's responses, and counts the round trips.
"""

from __future__ import annotations

import argparse
import os
from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from statistics import median

import bench.disk  # noqa: F401
from bench import data, main_jobs
from bench.installation import house
from bench.methods import Subject
from bench.processes import own_processes
from bench.report import Section, add_json_option, at_most, conclude, format_range, ratio_with_range
from tests.delaying_proxy import DelayingProxy

MAJOR = 17
ROWS = 20
AIMS = {"backup": 1.3, "migration": 1.1}


@dataclass(frozen=True)
class Line:
    """The medians of a job and its baseline, and the range of the rounds' ratios."""

    job: str
    baseline: str
    seconds: float
    baseline_seconds: float
    ratio: float
    lowest: float
    highest: float
    trips: int
    baseline_trips: int


def measure(subject: Subject, proxy: DelayingProxy, names: list[str], rounds: int) -> list[Line]:
    """Run the named jobs and their baselines. Every second round starts with pgbr."""
    seconds: dict[tuple[str, bool], list[float]] = defaultdict(list)
    trips: dict[tuple[str, bool], list[int]] = defaultdict(list)
    for group in main_jobs.groups(names):
        for number in range(rounds):
            for is_ours in (True, False) if number % 2 else (False, True):
                for job in group:
                    os.sync()
                    before = proxy.round_trips
                    run = job.run(subject, is_ours=is_ours)
                    made = proxy.round_trips - before
                    job.clean_up(subject, "table_0")
                    seconds[job.name, is_ours].append(run.seconds)
                    trips[job.name, is_ours].append(made)
                    label = job.name if is_ours else job.baseline
                    print(f"{label}: {run.seconds:.2f} s, {made} round trips", flush=True)
    lines = []
    for job in main_jobs.JOBS:
        ours = (job.name, True)
        bare = (job.name, False)
        if ours in seconds:
            times = (round(median(seconds[ours]), 2), round(median(seconds[bare]), 2))
            counts = (round(median(trips[ours])), round(median(trips[bare])))
            ratios = ratio_with_range(seconds[ours], seconds[bare])
            lines.append(Line(job.name, job.baseline, *times, *ratios, *counts))
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.distance", description=__doc__)
    add = parser.add_argument
    add("--tables", type=int, default=100, help="default: %(default)s")
    add("--delay", type=int, default=30, metavar="MS", help="per round trip (default: %(default)s)")
    add("--rounds", type=int, default=3, help="runs of each method (default: %(default)s)")
    main_jobs.add_jobs_option(parser)
    add_json_option(parser)
    given = parser.parse_args()
    fill = partial(data.small_tables, count=given.tables, rows=ROWS)
    with house(MAJOR, durable=True) as empty, DelayingProxy(empty.server.port, given.delay / 1000) as proxy:
        place = empty.with_database("distant", fill, port=proxy.port)
        with place.worker() as worker:
            lines = measure(Subject(place, own_processes(worker.pid)), proxy, given.jobs, given.rounds)
    aims = []
    for line in lines:
        if line.job in AIMS:
            spread = format_range(line.lowest, line.highest)
            aims.append(at_most(f"{line.job} / {line.baseline}", line.ratio, AIMS[line.job], "x", spread))
    note = "Medians. `trips` are the round trips of all connections, some of which overlap."
    facts = {"server": place.toolset.label, "rounds": given.rounds, "tables": given.tables, "rows": ROWS}
    conclude("distance", [Section("Jobs", lines, note)], aims, given.json, delay=given.delay, **facts)


if __name__ == "__main__":
    main()
