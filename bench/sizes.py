"""Compare the main jobs with the PostgreSQL tools alone on a small and a large server.

    python -m bench.sizes [--sizes MB ...] [--jobs NAME ...] [--recoveries N] [--json FILE]

Each method runs once, unless `--recoveries` is given.
This needs `zstd` on PATH, and three times the largest size in /tmp.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path

import bench.disk  # noqa: F401
from bench import data, large_source, main_jobs, physical_methods
from bench.backup_methods import Run
from bench.compare import RATIOS, Ratio, ratio, run_rounds
from bench.installation import Installation, house
from bench.instance import growth_samples, sampled
from bench.methods import GROWTH_AIM, Subject
from bench.processes import MB, memory, own_processes
from bench.report import Aim, Section, add_json_option, at_most, conclude, format_range
from tests import servers
from tests.environment import STATE
from tests.processes import program
from tests.workers import descendants

MAJOR = 17
TIME_AIMS = {"backup": 1.1, "restore": 0.75, "recovery": 1.1}
MEMORY_AIM = 100.0  # MB more than at the smallest size
SAMPLE_SECONDS = 1.0  # Reading the memory of many processes would otherwise take CPU time from the job.


@dataclass(frozen=True)
class Line:
    """One run, in seconds and MB. `memory` is the peak of pgbr's processes, and `tools` that of the tools."""

    size: int
    job: str
    way: str
    seconds: float
    memory: int
    tools: int
    scratch: int
    stored: int


def memory_in_use(earlier: set[int]) -> tuple[float, float]:
    """Return the MB of pgbr's processes and of client tools, without servers and the `earlier` processes."""
    own = []
    tools = []
    for pid in set(descendants(os.getpid())) - earlier:
        name = program(pid)
        if name.startswith(("python", "pgbr")):
            own.append(pid)
        elif name != "postgres":
            tools.append(pid)
    return memory(own).total, memory(tools).total


def run_once(job: main_jobs.MainJob, subject: Subject, *, is_ours: bool) -> Line:
    """Run a job in a new worker, or run its baseline without one."""
    earlier = set(descendants(os.getpid()))
    with ExitStack() as stack:
        if is_ours:
            subject.pids = own_processes(stack.enter_context(subject.place.worker()).pid)
        os.sync()
        used = stack.enter_context(sampled(partial(memory_in_use, earlier), SAMPLE_SECONDS))
        scratch = stack.enter_context(growth_samples(STATE / "scratch"))
        run = job.run(subject, is_ours=is_ours)
    job.clean_up(subject, "customers")
    line = Line(
        size=round(subject.place.size / MB),
        job=job.name,
        way="pgbr" if is_ours else job.baseline,
        seconds=round(run.seconds, 1),
        memory=round(max(own for own, _ in used)),
        tools=round(max(tools for _, tools in used)),
        scratch=round(max(scratch) / MB),
        stored=round(run.stored / MB),
    )
    print(line, run, flush=True)
    return line


def measure(megabytes: int, names: list[str]) -> list[Line]:
    lines = []
    with house(MAJOR, durable=True) as empty:
        subject = Subject(empty.with_database("shop", partial(_fill, empty, megabytes)), [])
        for group in main_jobs.groups(names):
            for is_ours in (False, True):
                lines += [run_once(job, subject, is_ours=is_ours) for job in group]
    return lines


def compare_recoveries(megabytes: int, rounds: int) -> Ratio:
    """Time only the recovery and its baseline, which take turns on one base backup each."""
    with house(MAJOR, durable=True) as empty:
        place = empty.with_database("shop", partial(_fill, empty, megabytes))

        def checked(recover: Callable[[Installation], Run]) -> Run:
            run = recover(place)
            physical_methods.check_and_delete_recovered(place, large_source.checksum_sql("customers"))
            return run

        ways = {
            "recovery": partial(checked, physical_methods.recovery),
            "unpacking and starting": partial(
                checked, partial(physical_methods.bare_recovery, keeps_archive=True)
            ),
        }
        physical_methods.bare_base_backup(place)
        with place.worker():
            physical_methods.base_backup(place)
            found = run_rounds(dict(ways), rounds)
    if len(found) < len(ways):
        raise SystemExit("A method failed.")
    return ratio(found, *ways)


def _fill(place: Installation, megabytes: int, url: str) -> int:
    with large_source.fast_settings(place.server):
        return data.fill(url, megabytes)


def measure_in_new_process(megabytes: int, names: list[str]) -> list[Line]:
    """Measure one size. A process can have only one installation, and deletes it when it exits."""
    with tempfile.NamedTemporaryFile() as file:
        options = ["--sizes", str(megabytes), "--jobs", *names, "--lines", file.name]
        environment = {name: value for name, value in os.environ.items() if name != "PGBR_TEST_HOME"}
        subprocess.run([sys.executable, "-m", "bench.sizes", *options], env=environment, check=True)
        return [Line(**line) for line in json.load(file)]


def aims_of(small: list[Line], large: list[Line]) -> list[Aim]:
    aims = []
    for job in dict.fromkeys(line.job for line in large):
        small_bare, small_ours = (line for line in small if line.job == job)
        bare, ours = (line for line in large if line.job == job)
        slowdown = ours.seconds / bare.seconds
        if job in TIME_AIMS:
            aims.append(at_most(f"{job} / {bare.way}", slowdown, TIME_AIMS[job], "x"))
        growth = slowdown / (small_ours.seconds / small_bare.seconds)
        aims.append(at_most(f"{job}: growth / the baseline's growth", growth, GROWTH_AIM, "x"))
        aims.append(at_most(f"{job}: additional memory", ours.memory - small_ours.memory, MEMORY_AIM, " MB"))
    return aims


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.sizes", description=__doc__)
    add = parser.add_argument
    add("--sizes", type=int, nargs="+", default=[1500, 15000], metavar="MB", help="default: 1500 15000")
    add("--recoveries", type=int, metavar="N", help="time only the recovery at the smallest size, N times")
    add("--lines", type=Path, help=argparse.SUPPRESS)  # for `measure_in_new_process`
    main_jobs.add_jobs_option(parser)
    add_json_option(parser)
    given = parser.parse_args()
    if "restore" in given.jobs and "backup" not in given.jobs:
        parser.error("--jobs restore also needs backup")
    if given.recoveries:
        result = compare_recoveries(min(given.sizes), given.recoveries)
        spread = format_range(result.lowest, result.highest)
        aim = at_most(f"{result.of} / {result.to}", result.ratio, TIME_AIMS["recovery"], "x", spread)
        conclude("sizes", [Section("Ratios", [result], RATIOS)], [aim], given.json, rounds=given.recoveries)
        return
    if given.lines:
        given.lines.write_text(json.dumps([asdict(line) for line in measure(given.sizes[0], given.jobs)]))
        return
    found = [measure_in_new_process(size, given.jobs) for size in sorted(given.sizes)]
    note = "In seconds and MB. `memory` is the peak of pgbr's processes, and `tools` that of client tools."
    section = Section("Jobs", [line for lines in found for line in lines], note)
    facts = {"server": servers.toolset(MAJOR).label, "rounds": 1}
    conclude("sizes", [section], aims_of(found[0], found[-1]), given.json, **facts)


if __name__ == "__main__":
    main()
