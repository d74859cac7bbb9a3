"""Distributes test files over the processes of pytest-xdist, the longest first."""

from __future__ import annotations

from collections import Counter

import pytest
from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

from tests.selection.costs import Case

SHARED_FIXTURES = ["tests/scale"]  # Folders whose fixtures are too expensive to build in several processes.
# Files that would take one process longer than a whole part of `make test-all`.
SPLIT_BY_FUNCTION = [
    "tests/jobs/pitr/test_incremental_ledger.py",
    "tests/jobs/repair/accidents/test_accidents.py",
]
SPLIT_BY_CASE = ["tests/jobs/repair/test_drawn_drops.py"]  # One function alone would take that long.


def group(node_id: str) -> str:
    """Return the folder, file, function or case whose tests run in the same process as this test."""
    file = node_id.partition("::")[0]
    if file in SPLIT_BY_CASE:
        return node_id
    if file in SPLIT_BY_FUNCTION:
        return node_id.partition("[")[0]
    return next((folder for folder in SHARED_FIXTURES if file.startswith(f"{folder}/")), file)


def sort_longest_first(items: list[pytest.Item], cases: list[Case]) -> None:
    costs = {case.node_id: case.cost for case in cases}
    seconds: Counter[str] = Counter()
    fixtures: Counter[str] = Counter()
    for item in items:
        name = group(item.nodeid)
        seconds[name] += costs[item.nodeid].seconds
        fixtures[name] = max(fixtures[name], costs[item.nodeid].fixtures)
    totals = seconds + fixtures
    items.sort(key=lambda item: (-totals[group(item.nodeid)], group(item.nodeid)))


class GroupScheduling(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return group(nodeid)

    def remove_node(self, node: WorkerController) -> str | None:
        """Return the test that ended the process, if any, and requeue only the tests after it.

        pytest-xdist would run that test again, so a test that hangs would time out many times.
        """
        groups = self.assigned_work[node]
        pending = (name for tests in groups.values() for name, done in tests.items() if not done)
        if crashed := next(pending, None):
            groups[group(crashed)][crashed] = True
        self.assigned_work[node] = {name: tests for name, tests in groups.items() if not all(tests.values())}
        super().remove_node(node)
        return crashed
