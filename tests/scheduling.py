"""Distributes test files over the processes of pytest-xdist, the longest first.

`durations.json` has the seconds that the long files took in one CI run. It only affects the order, so it
need not be exact. `python -m tests.report --record` rewrites it.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

DURATIONS = Path(__file__).with_name("durations.json")
SHARED_FIXTURES = ["tests/scale"]  # Folders whose fixtures are too expensive to build in several processes.


def group(node_id: str) -> str:
    """Return the file or folder whose tests run in the same process as this test."""
    file = node_id.partition("::")[0]
    return next((folder for folder in SHARED_FIXTURES if file.startswith(f"{folder}/")), file)


def sort_longest_first(items: list[pytest.Item]) -> None:
    seconds = json.loads(DURATIONS.read_text())
    items.sort(key=lambda item: (-seconds.get(group(item.nodeid), 0), group(item.nodeid)))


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
