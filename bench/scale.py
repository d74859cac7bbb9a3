"""Measure the queue, the scheduler, pages and many concurrent workers as pgbr's tables grow.

    python -m bench.scale [--rounds N] [--times N] [--pages N] [--schedules N ...] [--databases N]
        [--workers N] [--simulated N] [--jobs N] [--svg FILE] [--json FILE] [SIZE ...]

SIZE is the number of finished jobs in the queue and the number of history rows. There are also SIZE/100
queued jobs, SIZE/1000 running jobs and SIZE/100 schedules. Each size has its own database on one server,
which is configured as in production, including autovacuum.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench import scale_databases  # Sets up Django for the imports below.

# isort: split

from django.core.management import call_command

from bench import curves, pages, scale_queue, scale_tick, scale_workers
from bench.curves import Line, Panel
from bench.pages import Timed
from bench.report import Aim, Section, add_json_option, at_most, conclude
from bench.scale_databases import SizedDatabase, connected_to
from bench.scale_queue import Timings
from tests.waiting import until

BEGAN = time.monotonic()
SIZES = (1_000, 10_000, 100_000, 1_000_000)
CLAIM_AIM, TICK_AIM, PAGE_AIM = 2.0, 300.0, 300.0
TARGET_SCHEDULES = 10_000  # The number of schedules that the tick target applies to.
GROWING = ("home", "backupjob list", "queuedjob list", "activityevent list", "schedule list")
IMAGE = "growth.svg"  # Relative to the saved result.


@dataclass(frozen=True)
class Cost:
    """The duration of an operation in milliseconds.

    `pages` is the number of 8 kB pages that it reads, if the operation is a single statement.
    """

    what: str
    size: int
    median: float
    p99: float
    pages: str


@dataclass(frozen=True)
class GrowthPoint:
    """A point on a growth curve: the median duration at `size` rows of the kind named in `by`."""

    what: str
    by: str
    size: int
    milliseconds: float


@dataclass
class Measurements:
    """All measurements of one run."""

    places: Sequence[SizedDatabase]
    queue: Timings
    read: dict[int, dict[str, int]]
    tick: Timings
    schedules: Sequence[int]
    pages: dict[int, list[Timed]]
    workers: list[scale_workers.WorkersResult]

    @property
    def largest(self) -> int:
        return self.places[-1].size

    @property
    def tenth(self) -> int:
        return self.places[-2].size


def measure_pages(places: Sequence[SizedDatabase], rounds: int) -> dict[int, list[Timed]]:
    """Time the pages at each size.

    The two largest sizes cover every page, so that their query counts can be compared. The others cover only
    `GROWING`.
    """
    found = {}
    for place in places:
        if place.crowd is None:
            continue
        accounts = {"superuser": place.crowd.superuser, "ordinary": place.crowd.ordinary}
        all_of_them = place in places[-2:]
        with connected_to(place.name):
            found[place.size] = [
                pages.measure(name, address, account, user, rounds)
                for name, address in pages.addresses().items()
                if all_of_them or name in GROWING
                for account, user in accounts.items()
            ]
    return found


def costs(found: Measurements) -> list[Cost]:
    return [
        Cost(
            what,
            place.size,
            round(found.queue.median(what, place.size), 2),
            round(found.queue.p99(what, place.size), 2),
            str(found.read[place.size].get(what, "")),
        )
        for what in scale_queue.STEPS
        for place in found.places
    ]


def ticks(found: Measurements) -> list[Cost]:
    return [
        Cost(what, count, round(found.tick.median(what, count), 1), round(found.tick.p99(what, count), 1), "")
        for what in (scale_tick.SOME, scale_tick.NONE)
        for count in found.schedules
    ]


def aims(found: Measurements) -> list[Aim]:
    return [_claims(found), _ticks(found), *_pages(found), *_workers(found)]


def _claims(found: Measurements) -> Aim:
    few, many = (found.queue.p99(scale_queue.CLAIM, size) for size in (0, found.largest))
    what = f"claim with {found.largest:,} finished rows under load: p99 relative to an empty table"
    return at_most(what, many / few, CLAIM_AIM, "x", f"{many:.1f} ms / {few:.1f} ms")


def _ticks(found: Measurements) -> Aim:
    count = TARGET_SCHEDULES if TARGET_SCHEDULES in found.schedules else found.schedules[-1]
    what = f"tick with {count:,} schedules of which {scale_tick.DUE} are due, median"
    median, p99 = (of(scale_tick.SOME, count) for of in (found.tick.median, found.tick.p99))
    return at_most(what, median, TICK_AIM, " ms", f"p99 {p99:.0f} ms")


def _pages(found: Measurements) -> list[Aim]:
    many, few = found.pages[found.largest], found.pages[found.tenth]
    home = max((one for one in many if one.page == "home"), key=lambda one: one.median)
    slowest = max(many, key=lambda one: one.median)
    more = {
        f"{one.page}, {one.account}": one.queries - other.queries
        for one, other in zip(many, few, strict=True)
    }
    worst = max(more, key=lambda name: more[name])
    at = f"with {found.largest:,} backups"
    return [
        at_most(f"home {at}, median", home.median, PAGE_AIM, " ms", home.account),
        at_most(
            f"every page {at}, median of the slowest page",
            slowest.median,
            PAGE_AIM,
            " ms",
            f"{slowest.page}, {slowest.account}",
        ),
        at_most(f"pages {at}: extra queries compared with the next smaller size", more[worst], 0, "", worst),
    ]


def _workers(found: Measurements) -> list[Aim]:
    return [
        at_most(f"{one.workers} workers, {one.jobs} jobs: lost or run twice", one.lost + one.twice, 0)
        for one in found.workers
    ]


def panels(found: Measurements) -> list[Panel]:
    queue = [
        Line(what, [(p.size, found.queue.median(what, p.size)) for p in found.places if p.size])
        for what in scale_queue.STEPS
    ]
    scheduler = [
        Line(what, [(count, found.tick.median(what, count)) for count in found.schedules])
        for what in (scale_tick.SOME, scale_tick.NONE)
    ]
    views = [
        Line(name, [(size, _median(timed, name)) for size, timed in found.pages.items()]) for name in GROWING
    ]
    return [
        Panel("Queue operations under load", "finished jobs in the queue", queue),
        Panel("Scheduler tick", "schedules", scheduler),
        Panel("Pages for a superuser", "backups in the history", views),
    ]


def _median(found: Sequence[Timed], name: str) -> float:
    return next(one.median for one in found if one.page == name and one.account == "superuser")


def sections(found: Measurements) -> list[Section]:
    return [
        Section("Queue operations under load", costs(found), QUEUE_NOTE),
        Section("Scheduler", ticks(found), "Milliseconds per tick. `size` is the number of schedules."),
        Section(f"Pages with {found.largest:,} backups", found.pages[found.largest], PAGES_NOTE),
        Section("Multiple workers", found.workers, WORKERS_NOTE),
        _growth(panels(found)),
    ]


def _growth(drawn: Sequence[Panel]) -> Section:
    """Return the growth curves as a table, with the image as its note."""
    rows = [
        GrowthPoint(line.name, panel.rows, round(size), round(taken, 2))
        for panel in drawn
        for line in panel.lines
        for size, taken in line.points
    ]
    words = " ".join(curves.described(panel) for panel in drawn)
    return Section("Duration by table size", rows, f"![Both axes logarithmic. {words}]({IMAGE})")


QUEUE_NOTE = (
    "Milliseconds. `size` is the number of finished jobs; 1% as many are queued. At every size, other "
    "processes enqueue, claim, finish and purge 40 jobs per second, after the same warm-up. `pages` is the "
    "number of 8 kB pages that the statement reads."
)
PAGES_NOTE = "Milliseconds per request inside Django. `cpu` is Python's CPU time."
WORKERS_NOTE = (
    "`connections` is the peak count. `claim` is in milliseconds: for real workers, from enqueueing a single "
    "job until it is claimed; for simulated workers, the duration of the call under full load."
)


def parser() -> argparse.ArgumentParser:
    options = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__)
    options.add_argument("sizes", type=int, nargs="*", default=SIZES, metavar="SIZE", help="row counts")
    for name, default, told in (
        ("rounds", 5, "rounds of queue operations"),
        ("times", 300, "repetitions of each operation per round"),
        ("wear", 50_000, "jobs to process as a warm-up"),
        ("pages", 20, "requests per page"),
        ("ticks", 20, "scheduler ticks"),
        ("databases", 500, "number of databases"),
        ("workers", 20, "number of real workers"),
        ("simulated", 100, "number of simulated workers"),
        ("jobs", 10_000, "jobs for the workers to process"),
        ("pings", 200, "latency samples on idle real workers"),
    ):
        options.add_argument(f"--{name}", type=int, default=default, help=f"{told} (default: %(default)s)")
    options.add_argument(
        "--schedules",
        type=int,
        nargs="+",
        default=[1000, TARGET_SCHEDULES, 100_000],
        metavar="N",
        help="numbers of schedules",
    )
    options.add_argument("--svg", type=Path, metavar="FILE", help="write the growth curves to FILE")
    add_json_option(options)
    return options


def measure(given: argparse.Namespace) -> Measurements:
    call_command("migrate", verbosity=0)
    places = []
    for size in (0, *sorted(given.sizes)):
        _log_step(f"creating {size:,} rows")
        places.append(scale_databases.make(size, given.databases))
    _log_step("measuring pages")
    seen = measure_pages(places, given.pages)
    until(
        lambda: scale_queue.uptime() > scale_queue.STALE, "the server has been up long enough for the reaper"
    )
    _log_step("measuring the queue")
    for place in places:
        with connected_to(place.name):
            scale_databases.wear(place.database, given.wear)
    queue = scale_queue.measure(places, given.rounds, given.times)
    read = {place.size: scale_queue.pages_read(place) for place in places}
    _log_step("measuring the scheduler")
    tick = scale_tick.measure(places[-1], given.schedules, given.ticks)
    _log_step("measuring workers")
    workers = [
        scale_workers.real(places[-1], given.workers, given.jobs, given.pings),
        scale_workers.simulated(places[-1], given.simulated, given.jobs),
    ]
    return Measurements(places, queue, read, tick, given.schedules, seen, workers)


def _log_step(what: str) -> None:
    print(f"{time.monotonic() - BEGAN:.0f} s: {what}", file=sys.stderr, flush=True)


def main() -> None:
    options = parser()
    given = options.parse_args()
    if len(given.sizes) < 2 or min(given.sizes) < given.databases:
        options.error("specify at least two sizes, each no smaller than --databases")
    found = measure(given)
    facts = {"rounds": given.rounds, "times": given.times, "databases": given.databases, "wear": given.wear}
    if given.svg:
        drawn = panels(found)
        words = " ".join(curves.described(panel) for panel in drawn)
        given.svg.write_text(curves.svg("Duration by table size", words, drawn), encoding="utf-8")
    conclude("scale", sections(found), aims(found), given.json, **facts)


if __name__ == "__main__":
    main()
