"""Assigns each test to a tier, as listed in `tiers.txt`, by adding a marker that `-m` can select."""

from __future__ import annotations

from pathlib import Path

import pytest

TABLE = Path(__file__).with_name("tiers.txt")
MARKERS = {"quick": None, "ci": "slow", "all": "exhaustive"}
# Whether each collected test runs in CI, by node id. It includes the tests that `-m` or `-k` deselects.
RUNS_IN_CI = pytest.StashKey[dict[str, bool]]()


def read_table() -> dict[str, str]:
    """Return the tier of each listed file, function and parametrized case, by pytest node id."""
    tiers, file = {}, ""
    for line in TABLE.read_text(encoding="utf-8").splitlines():
        if line and not line.startswith("#"):
            tier, name = line.split(maxsplit=1)
            if name.startswith("tests/"):
                file = name.partition("::")[0]
                tiers[name] = tier
            else:
                tiers[f"{file}::{name}"] = tier
    return tiers


def enclosing(node_id: str) -> tuple[str, str, str]:
    """Return the node ids of a test's case, function and file."""
    return node_id, node_id.partition("[")[0], node_id.partition("::")[0]


def assign(table: dict[str, str], node_ids: list[str]) -> dict[str, str]:
    """Return each test's tier, from the most specific line of `table` that matches it."""
    assigned, first_cases = {}, {}
    for node_id in node_ids:
        case, function, file = enclosing(node_id)
        tier = table.get(case) or table.get(function) or table.get(file, "quick")
        if tier == "sample":
            tier = "ci" if first_cases.setdefault(function, case) == case else "all"
        assigned[node_id] = tier
    return assigned


def mark(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Give each test the marker of its tier."""
    tiers = assign(read_table(), [item.nodeid for item in items])
    for item in items:
        if marker := MARKERS[tiers[item.nodeid]]:
            item.add_marker(marker)
    config.stash[RUNS_IN_CI] = {item.nodeid: not item.get_closest_marker("exhaustive") for item in items}
