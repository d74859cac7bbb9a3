"""Reads and writes `tests/costs.txt`, and estimates the cost of a test that it lacks."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

import pytest

TABLE = Path("tests/costs.txt")
HEADER = """\
# The cost of each test function. `make test-costs` writes this file. See "Costs" in tests/README.md.
# Columns: seconds per case (~ if estimated), seconds of shared fixtures, cases in the ci tier, all cases.
"""
ROW = re.compile(r"(~?)(\d+\.?\d*)\s+(\d+\.?\d*)\s+(\d+)\s+(\d+)\s+(\w+)")  # ~4.20 0.5 1 3 test_example
# Costs are elapsed times in a run with this many processes on two 2 GHz cores.
PROCESSES = 4
# The same run can take this much longer on such cores if their host is busy. Budgets must hold there too.
SLOWDOWN = 1.5
SECONDS_PER_MINUTE = 60 * PROCESSES / SLOWDOWN


@dataclass(frozen=True)
class Cost:
    seconds: float
    fixtures: float = 0  # Module and package fixtures, which the tests of a file pay for only once.
    ci_cases: int = 1
    cases: int = 1
    estimated: bool = False

    @property
    def is_quick(self) -> bool:
        return self.seconds <= 0.25 and self.fixtures <= 2

    @property
    def is_cheap(self) -> bool:
        return self.seconds <= 0.5 and self.fixtures <= 3


# The costs by file and function name.
Table = dict[str, dict[str, Cost]]


@dataclass(frozen=True)
class Case:
    """A collected test. `tier` is the smallest that always has it: quick, merge, ci or all."""

    node_id: str
    cost: Cost
    tier: str

    @property
    def file(self) -> str:
        return self.node_id.partition("::")[0]

    @property
    def function(self) -> str:
        return function_of(self.node_id)


def function_of(node_id: str) -> str:
    """Return the node id of a test's function. The methods of a class count as cases of one function."""
    return "::".join(node_id.partition("[")[0].split("::")[:2])


def look_up(table: Table, node_id: str, *, slow: bool) -> Cost:
    """Return a test's recorded cost, or the average of its file, or a typical cost if the file is new."""
    file, _, name = function_of(node_id).partition("::")
    if file not in table:
        return Cost(5 if slow else 0.2, estimated=True)
    if name in table[file]:
        return table[file][name]
    others = table[file].values()
    return Cost(mean(cost.seconds for cost in others), max(cost.fixtures for cost in others), estimated=True)


def read(root: Path) -> Table:
    table: Table = {}
    functions: dict[str, Cost] = {}
    lines = (root / TABLE).read_text(encoding="utf-8-sig").splitlines()
    for number, line in enumerate(map(str.strip, lines), 1):
        if line.startswith("tests/"):
            functions = table.setdefault(line, {})
        elif row := ROW.fullmatch(line):
            tilde, seconds, fixtures, ci_cases, cases, name = row.groups()
            functions[name] = Cost(float(seconds), float(fixtures), int(ci_cases), int(cases), bool(tilde))
        elif line and not line.startswith("#"):
            raise pytest.UsageError(
                f"{TABLE}:{number} is not a row. After a merge conflict, keep either side."
            )
    return {file: functions for file, functions in table.items() if functions}


def write(root: Path, table: Table) -> None:
    lines = [HEADER]
    for file, functions in sorted(table.items()):
        lines.append(file)
        for name, cost in sorted(functions.items()):
            seconds = f"{'~' if cost.estimated else ''}{cost.seconds:.2f}"
            lines.append(f"{seconds:>8} {cost.fixtures:5.1f} {cost.ci_cases:3} {cost.cases:3} {name}")
    (root / TABLE).write_text("\n".join(lines) + "\n", encoding="utf-8")
