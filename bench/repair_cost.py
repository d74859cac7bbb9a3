"""Measure what repairs cost in large or distant databases, optionally compared with another checkout.

    python -m bench.repair_cost [--other CHECKOUT] [--parts NAME ...] [--sizes MB ...] [--json FILE]

Run `make setup` in the other checkout first. Both share one instance, with this checkout's tables. They take
turns in each round. If a repair fails, the others still run. bench/README.md describes the parts.
"""

from __future__ import annotations

import argparse
import itertools
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import bench.disk  # noqa: F401
from bench import repair_cost_cases as cases
from bench.instance import Instance
from bench.large_source import server_bytes
from bench.processes import MB
from bench.repair_cost_cases import TIME, Figures
from bench.repair_cost_site import Site, new_site
from bench.report import Aim, Section, add_json_option, at_least, at_most, conclude, save
from bench.termination import exit_on_sigterm
from tests.workers import CHECKOUT

PARTS = ["distant", "update", "tenants", "revert", "preview", "dump"]
LIMITS = {
    cases.SCRATCH: 500,
    cases.SERVER_DISK: 200,
    cases.OTHER_ROWS_WAIT: 0.1,
    cases.SAME_ROWS_WAIT: 1.5,
    cases.GROWTH: 500,
    cases.TRIPS: 150,
    cases.UNDO_TRIPS: 150,
}
# At the largest size, relative to the other checkout.
TIME_AIMS = {"revert": 0.2, "dump": 0.5, "update": 1.0}
GROWTH_AIM = 2.0  # a one-row revert's time at the largest size, relative to the smallest
PROGRESS_AIM = 10
TENANTS_AIM = 0.2  # of the CPU time of 1.5.0

Repair = Callable[[Site, Instance], Figures]


@dataclass(frozen=True)
class Line:
    """One figure of both checkouts. A value that was not measured is ""."""

    case: str
    what: str
    ours: float | str
    other: float | str
    ratio: float | str


@dataclass(frozen=True)
class Case:
    part: str
    title: str
    ours: Figures
    other: Figures

    def line(self, what: str) -> Line:
        ours = round(self.ours[what], 2) if self.ours else ""
        other = round(self.other[what], 2) if self.other else ""
        ratio = round(self.ours[what] / self.other[what], 3) if self.ours and other else ""
        return Line(self.title, what, ours, other, ratio)


class Comparison:
    """The figures so far, which are saved after each repair."""

    def __init__(self, other: Path | None, rounds: int, file: Path | None) -> None:
        self.oldest = other or CHECKOUT  # Both checkouts can read what this one stores.
        self._other = other
        self._rounds = rounds
        self._file = file
        self._facts: dict[str, Any] = {"other": _commit_of(other) if other else "", "rounds": rounds}
        self._cases: list[Case] = []
        self._failed: list[str] = []

    def measure(
        self, part: str, title: str, site: Site, repair: Repair, other_site: Site | None = None
    ) -> None:
        """Run a repair with each checkout. The other one uses `other_site`, if there is one."""
        self._facts["server"] = ".".join(map(str, site.source.version))
        case = Case(part, title, {}, {})
        self._cases.append(case)
        turns = [(CHECKOUT, site, case.ours)]
        if self._other:
            turns.append((self._other, other_site or site, case.other))
        runs: dict[Path, list[Figures]] = {checkout: [] for checkout, _, _ in turns}
        for checkout, own_site, medians in turns * self._rounds:
            _log(f"{title}: {checkout}")
            try:
                with own_site.turn_of(checkout) as instance:
                    figures = repair(own_site, instance)
            except (SystemExit, Exception) as error:
                if isinstance(error, SystemExit) and isinstance(error.code, int):  # from SIGTERM
                    raise
                _log(f"  FAILED with {type(error).__name__}: {error}")
                self._failed.append(f"{title} ({checkout})")
                continue
            runs[checkout].append(figures)
            for what, value in figures.items():
                medians[what] = median(run[what] for run in runs[checkout])
                _log(f"  {what}: {value:.2f}")
            if self._file:
                save("repair_cost", self._sections(), self._aims(), self._file, **self._facts)

    def finish(self) -> None:
        conclude("repair_cost", self._sections(), self._aims(), self._file, **self._facts)
        if self._failed:
            raise SystemExit(f"Failed: {'; '.join(self._failed)}")

    def _sections(self) -> list[Section]:
        lines = []
        for case in self._cases:
            lines += [case.line(what) for what in case.ours or case.other]
        return [Section("Costs", lines, "`ratio` divides this checkout's figure by the other one's.")]

    def _aims(self) -> list[Aim]:
        aims = []
        by_part: dict[str, list[Case]] = {}
        for case in self._cases:
            by_part.setdefault(case.part, []).append(case)
            for what, value in case.ours.items():
                if what in LIMITS:
                    aims.append(at_most(f"{case.title}: {what}", value, LIMITS[what]))
        for found in by_part.values():
            aims += _aims_at_largest(found[0], found[-1])
        return aims


def _aims_at_largest(smallest: Case, largest: Case) -> list[Aim]:
    if not largest.ours:
        return []
    aims = []
    if largest.other and largest.part in TIME_AIMS:
        ratio = largest.ours[TIME] / largest.other[TIME]
        aims.append(at_most(f"{largest.title}: time / other checkout's", ratio, TIME_AIMS[largest.part], "x"))
    if largest.part == "revert" and smallest.ours and smallest is not largest:
        ratio = largest.ours[TIME] / smallest.ours[TIME]
        aims.append(at_most(f"{largest.title}: time / smallest size's", ratio, GROWTH_AIM, "x"))
    if largest.part == "tenants" and smallest.ours:
        ratio = largest.ours[cases.PREVIEW_CPU] / smallest.ours[cases.PREVIEW_CPU]
        aims.append(at_most(f"{largest.title}: {cases.PREVIEW_CPU} / that of a tenth", ratio, 10, "x"))
    if largest.part == "tenants" and largest.other:
        ratio = largest.ours[cases.CPU] / largest.other[cases.CPU]
        aims.append(at_most(f"{largest.title}: {cases.CPU} / other checkout's", ratio, TENANTS_AIM, "x"))
    if largest.part == "dump":
        shown = largest.ours[cases.PROGRESS]
        aims.append(at_least(f"{largest.title}: {cases.PROGRESS}", shown, PROGRESS_AIM))
    return aims


def distant_tables(found: Comparison, given: argparse.Namespace) -> None:
    tables = [f"items_{number}" for number in range(given.tables)]
    statements = [cases.SMALL_TABLE.format(table=table, rows=given.table_rows) for table in tables]
    delay = given.delay / 1000
    title = f"{given.tables * given.table_rows:,} rows in {given.tables} tables, {given.delay} ms away"
    with new_site(found.oldest, cases.CUSTOMERS, *statements, delay=delay) as site:
        found.measure("distant", title, site, partial(cases.revert_tables, tables, delay))


def large_update(found: Comparison, rows: int) -> None:
    with new_site(found.oldest) as site:
        found.measure("update", f"{rows:,} updated rows", site, partial(cases.revert_update, rows))


def many_tenants(found: Comparison, count: int) -> None:
    statements = cases.CUSTOMERS, cases.TENANTS.format(count=count)
    # An earlier release cannot read the repairs of a later one.
    with new_site(CHECKOUT, *statements) as site, new_site(found.oldest, *statements) as other_site:
        title = f"One updated row in each of {count} schemas"
        found.measure("tenants", title, site, partial(cases.revert_tenants, count), other_site)


def single_rows(found: Comparison, megabytes: int, given: argparse.Namespace) -> None:
    rows = megabytes * MB // (cases.ACCOUNT_BYTES + given.filler)
    keys = itertools.count(rows // 2)  # Each repair uses a different row.
    _log(f"Loading {rows:,} rows, and taking their base backup")
    with new_site(found.oldest, cases.ACCOUNTS.format(rows=rows, filler=given.filler)) as site:
        size = f"{server_bytes(site.source) / MB:,.0f} MB"
        if "revert" in given.parts:
            wal = given.wal * megabytes // max(given.sizes)
            _log(f"Writing {wal:,} MB of WAL")
            with site.turn_of(found.oldest):
                cases.write_wal(site, rows, wal)
            title = f"One updated row of {size}, after {wal:,} MB of WAL"
            found.measure("revert", title, site, partial(cases.revert_row, keys))
        if "preview" in given.parts:
            title = f"A preview of one updated row of {size}"
            found.measure("preview", title, site, partial(cases.preview_rows, keys))
        if "dump" in given.parts:
            _log("Taking the dump")
            with site.turn_of(found.oldest) as instance:
                backup = instance.result("backup", "source")["id"]
            title = f"One deleted row of {size}, from a dump"
            found.measure("dump", title, site, partial(cases.row_from_dump, keys, backup))


def _commit_of(checkout: Path) -> str:
    argv = ["git", "-C", str(checkout), "rev-parse", "--short=8", "HEAD"]
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout.strip() or checkout.name


def _log(message: str) -> None:
    print(time.strftime("%X"), message, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.repair_cost", description=__doc__)
    add = parser.add_argument
    add("--other", type=Path, metavar="CHECKOUT", help="also measure this earlier checkout")
    add("--parts", nargs="+", choices=PARTS, default=PARTS, help="default: all")
    add("--rounds", type=int, default=1, help="of each repair, for medians (default: %(default)s)")
    add("--sizes", type=int, nargs="+", default=[1000, 10_000], metavar="MB", help="default: 1000 10000")
    add("--wal", type=int, default=2000, metavar="MB", help="at the largest size (default: %(default)s)")
    add("--filler", type=int, default=84, metavar="BYTES", help="per row, up to 1900 (default: pgbench's 84)")
    add("--rows", type=int, default=1_000_000, help="of the UPDATE, at least 1000 (default: %(default)s)")
    add("--tenants", type=int, default=500, help="schemas, and also a tenth of them (default: %(default)s)")
    add("--tables", type=int, default=20, help="in the distant database (default: %(default)s)")
    add("--table-rows", type=int, default=150, help="in each of those tables (default: %(default)s)")
    add("--delay", type=int, default=30, metavar="MS", help="per round trip (default: %(default)s)")
    add_json_option(parser)
    given = parser.parse_args()
    exit_on_sigterm()
    found = Comparison(given.other and given.other.resolve(), given.rounds, given.json)
    if "distant" in given.parts:
        distant_tables(found, given)
    if "update" in given.parts:
        large_update(found, given.rows)
    if "tenants" in given.parts:
        for count in (given.tenants // 10, given.tenants):
            many_tenants(found, count)
    if {"revert", "preview", "dump"}.intersection(given.parts):
        for megabytes in sorted(given.sizes):
            single_rows(found, megabytes, given)
    found.finish()


if __name__ == "__main__":
    main()
