"""The source paths, dotted names and layers in the developer documentation match the code."""

from __future__ import annotations

import pkgutil
import re
import tomllib

import pytest

from tests.workers import CHECKOUT

PAGES = ["docs/internals.md", "docs/python-api.md", "CONTRIBUTING.md"]
ROOTS = "(?:pgbr|jobs|schedules|dashboard|tests|bench|docs|deploy|templates)"
PATH = re.compile(rf"`({ROOTS}/[\w/.-]*|[\w/.-]+\.(?:py|toml|txt|md))`")
DOTTED = re.compile(rf"`({ROOTS}(?:\.\w+)+)`")


def exists(name: str) -> bool:
    try:
        pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        return False
    return True


@pytest.mark.parametrize("page", PAGES)
def test_source_paths_in_the_developer_docs_exist(page: str) -> None:
    paths = PATH.findall((CHECKOUT / page).read_text())
    assert paths
    assert [path for path in paths if not (CHECKOUT / path).exists()] == []


@pytest.mark.parametrize("page", PAGES)
def test_dotted_names_in_the_developer_docs_exist(page: str) -> None:
    names = DOTTED.findall((CHECKOUT / page).read_text())
    assert names
    assert [name for name in names if not exists(name)] == []


@pytest.mark.parametrize("name", ["jobs.missing", "jobs.services.missing"])
def test_docs_name_check_rejects_missing_names(name: str) -> None:
    assert not exists(name)


def test_the_table_of_layers_matches_the_import_contract() -> None:
    contracts = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (layers,) = [contract["layers"] for contract in contracts if contract.get("containers") == ["jobs"]]
    cells = re.findall(r"^\| (`jobs\.[^|]+)\|", (CHECKOUT / PAGES[0]).read_text(), re.MULTILINE)
    assert [" | ".join(re.findall(r"`jobs\.(\w+)`", cell)) for cell in cells] == layers
