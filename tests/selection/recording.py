"""Measures the tests of a run, and updates their rows in `tests/costs.txt`."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Generator
from dataclasses import replace
from pathlib import Path
from statistics import mean, median
from typing import Any

import pytest

from tests.selection import costs
from tests.selection.changes import read
from tests.selection.costs import Case

MIN_COMPARED_TESTS = 20
MIN_COMPARED_SECONDS = 0.5


class Recorder:
    """A plugin that measures each test apart from the fixtures that it shares with others.

    Session fixtures count for no test, because nearly every run needs them.
    """

    def __init__(self) -> None:
        self.measured: dict[str, tuple[float, float]] = {}  # seconds and fixtures' seconds, by node id
        self._fixtures: dict[str, float] = {}
        self._in_shared_fixture = False
        self._seconds = 0.0
        self._passed = True

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, object, object]:
        if fixturedef.scope not in ("module", "package"):
            self._fixtures.pop(fixturedef.argname, None)  # Another file may have had one with this name.
        # Outside a class, a class's fixtures are set up for each test. pytest-django gives every test one.
        if fixturedef.scope in ("function", "class") or self._in_shared_fixture:
            return (yield)
        self._in_shared_fixture = True
        started = time.monotonic()
        try:
            return (yield)
        finally:
            self._in_shared_fixture = False
            seconds = time.monotonic() - started
            self._seconds -= seconds
            if fixturedef.scope != "session":
                self._fixtures[fixturedef.argname] = seconds

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds += report.duration
        self._passed &= report.passed

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Function) -> Generator[None, object, object]:
        self._seconds = 0.0
        self._passed = True
        result = yield
        if self._passed:  # A failed or skipped test ends early.
            fixtures = sum(self._fixtures.get(name, 0) for name in item.fixturenames)
            self.measured[item.nodeid] = (max(0, self._seconds), fixtures)
        return result


def speed(collected: list[Case], measured: dict[str, tuple[float, float]]) -> float:
    """Return how many times faster this run was than the table, or 1 if too few tests can be compared.

    Without this factor, a refresh on a fast machine would make every tier longer on a slow one.
    """
    ratios = []
    for case in collected:
        seconds, _ = measured.get(case.node_id, (0, 0))
        if seconds and not case.cost.estimated and case.cost.seconds >= MIN_COMPARED_SECONDS:
            ratios.append(case.cost.seconds / seconds)
    return median(ratios) if len(ratios) >= MIN_COMPARED_TESTS else 1


def update(root: Path, collected: list[Case], measured: dict[str, tuple[float, float]]) -> None:
    """Write the measured costs, keep or estimate the others, and drop the rows of deleted tests."""
    table: costs.Table = defaultdict(dict)
    for file, recorded in costs.read(root).items():
        defined = re.findall(r"(?:def|class) (\w+)", read(root / file))
        for name, cost in recorded.items():
            if name in defined:
                table[file][name] = cost
    factor = speed(collected, measured)
    functions = defaultdict(list)
    for case in collected:
        functions[case.function].append(case)
    for function, cases in functions.items():
        cost = replace(cases[0].cost, ci_cases=sum(case.tier != "all" for case in cases), cases=len(cases))
        times = [measured[case.node_id] for case in cases if case.node_id in measured]
        # If only some cases passed or were selected, they may be the short ones.
        needed = [case for case in cases if case.tier != "all"] or cases
        if all(case.node_id in measured for case in needed):
            seconds, fixtures = zip(*times, strict=True)
            # A parametrized fixture is set up several times, and each set-up has its own duration.
            cost = replace(
                cost, seconds=factor * mean(seconds), fixtures=factor * sum(set(fixtures)), estimated=False
            )
        file, _, name = function.partition("::")
        table[file][name] = cost
    costs.write(root, table)
