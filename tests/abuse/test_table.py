"""The README lists a test for every attack, and an attack for every test in this directory."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.workers import CHECKOUT

PAGE = CHECKOUT / "tests" / "abuse" / "README.md"
NAMED = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")
COLUMNS = 3


def rows() -> list[list[str]]:
    """Return [attack, defence, tests] for each table row, without the header rows."""
    lines = [line.strip() for line in PAGE.read_text().splitlines() if line.startswith("|")]
    cells = [[cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines]
    return [row for row in cells if row[0] != "Attack" and set("".join(row)) != {"-"}]


def functions_of(path: Path) -> set[str]:
    """Names of the test functions of a file."""
    functions = (ast.FunctionDef, ast.AsyncFunctionDef)
    found = [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, functions)]
    return {node.name for node in found if node.name.startswith("test_")}


def test_every_attack_in_the_abuse_readme_lists_a_defence_and_a_test() -> None:
    wrong = [row[0] for row in rows() if len(row) != COLUMNS or not row[1] or not NAMED.search(row[2])]
    assert len(rows()) > 20
    assert wrong == []


def test_abuse_readme_lists_no_attack_twice() -> None:
    attacks = [row[0] for row in rows()]
    assert {attack for attack in attacks if attacks.count(attack) > 1} == set()


def test_every_test_named_in_the_abuse_readme_exists() -> None:
    named = {(file, test) for row in rows() for file, test in NAMED.findall(row[-1])}
    files = {file for file, _ in named}
    missing = sorted(file for file in files if not (CHECKOUT / file).is_file())
    assert missing == []
    known = {file: functions_of(CHECKOUT / file) for file in files}
    assert sorted((file, test) for file, test in named if test not in known[file]) == []


@pytest.mark.parametrize("path", sorted(Path(__file__).parent.glob("test_*.py")), ids=lambda path: path.name)
def test_every_abuse_test_is_listed_in_the_abuse_readme(path: Path) -> None:
    if path == Path(__file__):
        return
    named = {test for row in rows() for file, test in NAMED.findall(row[-1]) if file.endswith(path.name)}
    assert sorted(functions_of(path) - named) == []
