"""The table of tiers names existing tests, and keeps tests of every guarantee in CI.

These tests check the files that pytest has collected, so they check everything only in a run of a whole tier.
"""

from __future__ import annotations

import re

import pytest

from tests import tiers
from tests.environment import CHECKOUT


@pytest.fixture
def runs_in_ci(request: pytest.FixtureRequest) -> dict[str, bool]:
    return request.config.stash[tiers.RUNS_IN_CI]


def test_every_line_of_the_table_names_an_existing_test(runs_in_ci: dict[str, bool]) -> None:
    collected = {name for node_id in runs_in_ci for name in tiers.enclosing(node_id)}
    files = {name: name.partition("::")[0] for name in tiers.read_table()}
    assert [file for file in files.values() if not (CHECKOUT / file).is_file()] == []
    assert [name for name, file in files.items() if file in collected and name not in collected] == []


def test_every_file_in_the_guarantee_table_has_tests_in_ci(runs_in_ci: dict[str, bool]) -> None:
    table = (CHECKOUT / "tests" / "README.md").read_text().partition("## Guarantees and their tests")[2]
    named = set(re.findall(r"`(tests/[\w/]+\.py)`", table))
    collected = {node_id.partition("::")[0] for node_id in runs_in_ci}
    in_ci = {node_id.partition("::")[0] for node_id, runs in runs_in_ci.items() if runs}
    assert named
    assert [file for file in named if not (CHECKOUT / file).is_file()] == []
    assert (named & collected) - in_ci == set()
