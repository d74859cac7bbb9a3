"""Chooses the tests of the `changed` and `merge` tiers."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable

from tests.selection.changes import Change
from tests.selection.costs import SECONDS_PER_MINUTE, Case
from tests.selection.edits import edited_tests
from tests.selection.nearness import Sources, nearest_first

# What .ci/run needs besides the tests: installing, collecting, the checks and the chaos run.
OTHER_STEPS_MINUTES = 12
MINUTES = {"changed": 15, "merge": 50 - OTHER_STEPS_MINUTES}
EXTRA_MINUTES_FOR_EDITED_TESTS = 20
# Edited tests leave this share of the budget to the others, which are the ones that find regressions.
RESERVED_SHARE = 0.2


class Selection:
    """A set of tests, and the minutes that they take together."""

    def __init__(self, cases: Iterable[Case]) -> None:
        self.node_ids: set[str] = set()
        self.minutes = 0.0
        self._paid_fixtures: dict[str, float] = defaultdict(float)
        self.fill(cases, math.inf)

    def fill(self, cases: Iterable[Case], limit: float) -> None:
        """Add each test that keeps the total within `limit` minutes."""
        for case in cases:
            fixtures = max(0, case.cost.fixtures - self._paid_fixtures[case.file])
            minutes = (case.cost.seconds + fixtures) / SECONDS_PER_MINUTE
            if case.node_id not in self.node_ids and self.minutes + minutes <= limit:
                self.node_ids.add(case.node_id)
                self.minutes += minutes
                self._paid_fixtures[case.file] += fixtures


def choose(
    tier: str, cases: list[Case], sources: Sources, changes: list[Change], minutes: float
) -> dict[tuple[bool, str], list[Case]]:
    """Take the tier's fixed tests, then the edited ones, and then the nearest until `minutes` are spent.

    Return the tests grouped by whether they run, and by how they relate to the change.
    """
    fixed = [case for case in cases if case.tier in ("quick", tier)]
    others = [case for case in cases if case.tier not in ("quick", tier, "all")]
    nearest, belonging = nearest_first(sources, changes, others)
    edited = edited_tests(sources, changes)
    selection = Selection(fixed)
    maximum = minutes + EXTRA_MINUTES_FOR_EDITED_TESTS
    selection.fill((case for case in nearest if case.function in edited), maximum)
    if len(selection.node_ids) > len(fixed):
        minutes = min(maximum, max(minutes, selection.minutes + RESERVED_SHARE * minutes))
    selection.fill((case for case in nearest if case.node_id in belonging or tier == "merge"), minutes)

    groups = defaultdict(list, {(True, "for any change"): fixed})
    for case in nearest + [case for case in cases if case.tier == "all"]:
        if case.tier == "all":
            relation = "exhaustive and edited" if case.function in edited else "exhaustive"
        elif case.function in edited:
            relation = "new or edited"
        else:
            relation = "of changed files" if case.node_id in belonging else "of other files"
        groups[case.node_id in selection.node_ids, relation].append(case)
    return groups
