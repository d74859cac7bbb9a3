"""Finds the smallest tier that always has a test, from its cost, its markers and two lists."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.selection import costs
from tests.selection.costs import Case

EXHAUSTIVE = Path("tests/tiers.txt")
ALWAYS = Path("tests/always.txt")
KEYWORDS = {EXHAUSTIVE: ("ci", "sample", "all"), ALWAYS: ("quick", "merge")}


def read_list(root: Path, path: Path) -> dict[str, str]:
    """Return the keyword of each listed directory, file, function and parametrized case, by node id."""
    keywords = {}
    file = ""
    text = (root / path).read_text(encoding="utf-8-sig", errors="replace")
    if "\0" in text:
        raise pytest.UsageError(f"{path} is in UTF-16. Save it as UTF-8.")
    for number, line in enumerate(text.splitlines(), 1):
        fields = line.strip().split(maxsplit=1)
        if not fields or fields[0].startswith("#"):
            continue
        if len(fields) != 2 or fields[0] not in KEYWORDS[path]:
            raise pytest.UsageError(f"{path}:{number}: expected {' or '.join(KEYWORDS[path])}, and a test.")
        keyword, name = fields
        if name.startswith("tests/"):
            file = name.partition("::")[0]
            keywords[name.rstrip("/")] = keyword
        else:
            keywords[f"{file}::{name}"] = keyword
    return keywords


def enclosing(node_id: str) -> list[str]:
    """Return the node ids of a test's case, function, file and directories, in that order."""
    names = [node_id, node_id.partition("[")[0], node_id.partition("::")[0]]
    while "/" in names[-1]:
        names.append(names[-1].rpartition("/")[0])
    return names


def assign(keywords: dict[str, str], node_ids: list[str]) -> dict[str, str]:
    """Return each test's tier, from the most specific line of a list that matches it."""
    assigned = {}
    first_cases: dict[str, str] = {}
    for node_id in node_ids:
        names = enclosing(node_id)
        tier = next((keywords[name] for name in names if name in keywords), "ci")
        if tier == "sample":
            first_cases.setdefault(names[1], node_id)
            tier = "ci" if first_cases[names[1]] == node_id else "all"
        assigned[node_id] = tier
    return assigned


def classify(
    table: costs.Table, exhaustive_list: dict[str, str], always_list: dict[str, str], items: list[pytest.Item]
) -> list[Case]:
    """Return the cost and the tier of each test, and add the markers by which `-m` can select it."""
    node_ids = [item.nodeid for item in items]
    exhaustive = assign(exhaustive_list, node_ids)
    always = assign(always_list, node_ids)
    cases = []
    for item in items:
        slow = bool(item.get_closest_marker("slow")) or item.nodeid.startswith("tests/e2e/")
        cost = costs.look_up(table, item.nodeid, slow=slow)
        tier = always[item.nodeid]
        if exhaustive[item.nodeid] == "all" or item.get_closest_marker("exhaustive"):
            tier = "all"
            item.add_marker("exhaustive")
        elif tier == "quick" or (cost.is_quick and not slow):
            tier = "quick"
        elif cost.is_cheap:
            tier = "merge"
        if tier != "quick":
            item.add_marker("slow")
        cases.append(Case(item.nodeid, cost, tier))
    return cases
