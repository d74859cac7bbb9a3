"""Divides the test files of a tier into parts of about equal cost."""

from __future__ import annotations

from collections.abc import Iterable
from zlib import crc32

from tests.selection.costs import Cost, Table


def file_seconds(functions: dict[str, Cost], tier: str) -> float:
    seconds = 0.0
    fixtures = 0.0
    for cost in functions.values():
        cases = cost.cases if tier == "all" else cost.ci_cases
        if cases:
            seconds += cases * cost.seconds
            fixtures = max(fixtures, cost.fixtures)
    return seconds + fixtures


def assign(table: Table, tier: str, count: int, files: Iterable[str]) -> dict[str, int]:
    """Return each file's part, from 1 to `count`.

    It depends only on the table and the file's name. A fix or another seed between two parts therefore moves
    no test into a part that has already run.
    """
    seconds = {file: file_seconds(functions, tier) for file, functions in table.items()}
    totals = dict.fromkeys(range(1, count + 1), 0.0)
    assigned = {file: crc32(file.encode()) % count + 1 for file in files}
    for file in sorted(seconds, key=lambda file: (-seconds[file], file)):
        assigned[file] = min(totals, key=totals.get)
        totals[assigned[file]] += seconds[file]
    return assigned
