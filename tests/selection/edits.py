"""Finds the test functions that a change adds or edits."""

from __future__ import annotations

import ast
import re
from functools import cache

from tests.selection.changes import Change
from tests.selection.nearness import Sources


def defined_names(statement: ast.stmt) -> set[str]:
    """Return the names that a statement sets. Imports are ignored, so moving a module edits no test."""
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    targets = getattr(statement, "targets", [])  # A, B = 1, 2
    if isinstance(statement, ast.AnnAssign | ast.AugAssign):
        targets = [statement.target]
    return set(re.findall(r"\w+", " ".join(map(ast.unparse, targets))))


@cache
def definitions(source: str) -> dict[str, str]:
    """Return the code of each top-level name, without comments and formatting."""
    try:
        statements = ast.parse(source).body
    except SyntaxError:  # pytest reports it.
        return {}
    found: dict[str, str] = {}
    for statement in statements:
        code = ast.unparse(statement)
        for name in defined_names(statement):
            found[name] = found.get(name, "") + code
    return found


def with_users(names: set[str], module: dict[str, str]) -> set[str]:
    """Return `names`, and the module's names that use one of them directly or indirectly."""
    uses = {name: set(re.findall(r"\w+", code)) for name, code in module.items()}
    while users := {name for name in module.keys() - names if uses[name] & names}:
        names = names | users
    if any(name == "pytestmark" or "autouse=True" in module[name] for name in names):
        return set(module)
    return names


def parametrized_by(names: set[str], source: str) -> set[str]:
    """Return a module's tests and fixtures that take their parameters from one of `names`."""
    module = definitions(source)
    found = set()
    for name, code in module.items():
        parameters = " ".join(re.findall(r"(?:parametrize\(|params=)(.*)", code))
        if names.intersection(re.findall(r"\w+", parameters)):
            found.add(name)
    return with_users(found, module)


def edited_tests(sources: Sources, changes: list[Change]) -> set[str]:
    """Return the node ids of the functions whose code, cases or helpers in the same file have changed."""
    found = set()
    for change in changes:
        if change.path.startswith("tests/") and change.path.endswith(".py"):
            old = definitions(change.old)
            new = definitions(change.new)
            names = with_users({name for name in new if new[name] != old.get(name)}, new)
            found |= {f"{change.path}::{name}" for name in names}
            for file in sources.users(change.path):
                found |= {f"{file}::{name}" for name in parametrized_by(names, sources.texts[file])}
    return found
