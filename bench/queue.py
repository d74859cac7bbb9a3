"""Compare the throughput and start latency of pgbr's queue with other queues, using no-op jobs.

    python -m bench.queue [--jobs N] [--pings N] [--rounds N] [--processes N ...] [--major N] [--json FILE]

Each queue has its own database on one server with fsync enabled, first on disk and then in memory (tmpfs).
pgbr's jobs have the full overhead of real ones: history rows, timeline, notifications and heartbeats. Each
round runs every queue once, and every second round reverses the order.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.queues.server import durable
from bench.queues.systems import (
    BARE,
    DJANGO_TASKS,
    OURS,
    PGQUEUER,
    PROCRASTINATE,
    SYSTEMS,
    QueueUnderTest,
    rivals,
)
from bench.report import Aim, Section, add_json_option, at_least, at_most, conclude
from bench.termination import exit_on_sigterm
from tests.servers import cache

MEMORY = Path("/dev/shm")
THROUGHPUT, PGQUEUER_AIM = 2.0, 1.0


@dataclass(frozen=True)
class Rate:
    """A queue's throughput in jobs per second: the median, lowest and highest of the rounds.

    `of_procrastinate` is the median of the per-round ratios to procrastinate's throughput.
    """

    system: str
    processes: int
    jobs_a_second: int
    lowest: int
    highest: int
    of_procrastinate: float


@dataclass(frozen=True)
class Start:
    """Milliseconds until a job starts, measured from the enqueue call and from its return."""

    system: str
    p50: float
    p99: float
    p50_from_return: float
    p99_from_return: float


Rates = dict[tuple[str, int], list[float]]  # One rate per round, by system and number of processes.


def throughput(place: QueueUnderTest, processes: int, jobs: int) -> float:
    """Return jobs per second, measured from the start of the first job until the queue is empty."""
    with place.workers(processes):
        place.run("fill", str(jobs))
        began = place.heard()
        return jobs / (place.drained() - began) * 1e9


def latency(place: QueueUnderTest, pings: int) -> Start:
    with place.workers(1), place.pinger() as pinger:
        for _ in range(10):
            place.ping(pinger)
        both = [place.ping(pinger) for _ in range(pings)]
    called, returned = ([one[which] for one in both] for which in (0, 1))
    return Start(place.system.name, *_percentiles(called), *_percentiles(returned))


def _percentiles(taken: list[float]) -> tuple[float, float]:
    """Return the 50th and 99th percentiles."""
    cuts = statistics.quantiles(taken, n=100, method="inclusive")
    return round(cuts[49], 1), round(cuts[98], 1)


@contextmanager
def places(major: int, parent: Path) -> Iterator[dict[str, QueueUnderTest]]:
    """Start a server in a subdirectory of `parent` and set up a database for each queue system."""
    packages = rivals(cache() / "bench-rivals")
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pgbr-q-")))
        server = stack.enter_context(durable(major, parent))
        found = {}
        for number, system in enumerate(SYSTEMS):
            server.execute(f"CREATE DATABASE bench_{number}")
            url = server.url(f"bench_{number}")
            found[system.name] = QueueUnderTest(system, url, home / str(number), packages)
            found[system.name].run("setup")
        yield found


def measure_rates(found: dict[str, QueueUnderTest], rounds: int, jobs: int, several: Sequence[int]) -> Rates:
    rates: Rates = {(system.name, processes): [] for system in SYSTEMS for processes in several}
    for number in range(rounds):
        for system in SYSTEMS if number % 2 == 0 else reversed(SYSTEMS):
            for processes in several:
                rate = throughput(found[system.name], processes, jobs)
                rates[system.name, processes].append(rate)
                said = f"round {number + 1}, {system.name}, {processes} processes: {rate:.0f} jobs/s"
                print(said, file=sys.stderr, flush=True)
    return rates


def ratios(rates: Rates, processes: int, of: str, to: str) -> list[float]:
    pairs = zip(rates[of, processes], rates[to, processes], strict=True)
    return [one / other for one, other in pairs]


def summary(rates: Rates) -> list[Rate]:
    return [
        Rate(
            system=system,
            processes=processes,
            jobs_a_second=round(statistics.median(rates[system, processes])),
            lowest=round(min(rates[system, processes])),
            highest=round(max(rates[system, processes])),
            of_procrastinate=round(
                statistics.median(ratios(rates, processes, system, PROCRASTINATE.name)), 2
            ),
        )
        for system, processes in sorted(rates, key=lambda each: each[1])
    ]


def aims(where: str, rates: Rates, starts: list[Start]) -> list[Aim]:
    found = []
    for other, limit in ((PROCRASTINATE, THROUGHPUT), (PGQUEUER, PGQUEUER_AIM)):
        single = ratios(rates, 1, OURS.name, other.name)
        what = f"no-op jobs per second, one process, {where}: pgbr / {other.name}"
        spread = f"{min(single):.2f} to {max(single):.2f}"
        found.append(at_least(what, statistics.median(single), limit, "x", spread))
    p99 = {start.system: start.p99 for start in starts}
    what = f"start latency on an idle worker, {where}, p99: pgbr compared with procrastinate"
    found.append(at_most(what, p99[OURS.name], p99[PROCRASTINATE.name], " ms"))
    return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.queue", description=__doc__)
    parser.add_argument("--jobs", type=int, default=3000, help="jobs per run (default: %(default)s)")
    parser.add_argument("--pings", type=int, default=300, help="latency samples (default: %(default)s)")
    parser.add_argument(
        "--rounds", type=int, default=5, help="runs of each measurement (default: %(default)s)"
    )
    several = "numbers of worker processes (default: 1 and 3)"
    parser.add_argument("--processes", type=int, nargs="+", default=[1, 3], help=several)
    parser.add_argument(
        "--major", type=int, default=17, help="PostgreSQL major version (default: %(default)s)"
    )
    add_json_option(parser)
    given = parser.parse_args()
    exit_on_sigterm()
    sections: list[Section] = []
    reached: list[Aim] = []
    for where, parent in (("disk", Path(tempfile.gettempdir())), ("memory", MEMORY)):
        if not parent.is_dir():
            continue  # Only Linux has this in-memory file system.
        with places(given.major, parent) as found:
            rates = measure_rates(found, given.rounds, given.jobs, given.processes)
            starts = [latency(place, given.pings) for place in found.values()]
        sections.append(Section(f"Jobs per second, {where}", summary(rates), NOTE))
        sections.append(Section(f"Start latency, {where}", starts, "Milliseconds."))
        reached += aims(where, rates, starts)
    facts = {"server": given.major, "jobs": given.jobs, "pings": given.pings, "rounds": given.rounds}
    conclude("queue", sections, reached, given.json, **facts)


NOTE = (
    f"Each process runs five concurrent jobs, except the {BARE.name} and {DJANGO_TASKS.name}, which run one. "
    f"{PGQUEUER.name} claims and finishes jobs in batches of five and keeps no history."
)

if __name__ == "__main__":
    main()
