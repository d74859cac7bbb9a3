"""The source paths, dotted names and layers in the developer documentation match the code."""

from __future__ import annotations

import pkgutil
import re
import tomllib

import pytest

from pgbr import compat
from tests.workers import CHECKOUT

PAGES = ["docs/internals.md", "docs/python-api.md", "CONTRIBUTING.md"]
ROOTS = "(?:pgbr|jobs|schedules|dashboard|tests|bench|docs|deploy|templates)"
PATH = re.compile(rf"`({ROOTS}/[\w/.-]*|[\w/.-]+\.(?:py|toml|txt|md))`")
DOTTED = re.compile(rf"`({ROOTS}(?:\.\w+)+)`")


def is_current(name: str) -> bool:
    """Return whether a dotted name exists without the help of `pgbr.compat`."""
    try:
        found = pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return False
    is_old_module = name in {*compat.MODULES, *compat.PACKAGES} and not vars(found).get("__file__")
    return name not in compat.MOVED and not is_old_module


@pytest.mark.parametrize("page", PAGES)
def test_source_paths_in_the_developer_docs_exist(page: str) -> None:
    paths = PATH.findall((CHECKOUT / page).read_text())
    assert paths
    assert [path for path in paths if not (CHECKOUT / path).exists()] == []


@pytest.mark.parametrize("page", PAGES)
def test_dotted_names_in_the_developer_docs_exist_and_are_not_old_aliases(page: str) -> None:
    names = DOTTED.findall((CHECKOUT / page).read_text())
    assert names
    assert [name for name in names if not is_current(name)] == []


@pytest.mark.parametrize(
    "name", ["jobs.missing", "jobs.services.missing", "dashboard.hub", "dashboard.hub.serve"]
)
def test_docs_name_check_rejects_missing_names_and_old_aliases(name: str) -> None:
    assert not is_current(name)


def test_the_table_of_layers_matches_the_import_contract() -> None:
    contracts = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (layers,) = [contract["layers"] for contract in contracts if contract.get("containers") == ["jobs"]]
    cells = re.findall(r"^\| (`jobs\.[^|]+)\|", (CHECKOUT / PAGES[0]).read_text(), re.MULTILINE)
    assert [" | ".join(re.findall(r"`jobs\.(\w+)`", cell)) for cell in cells] == layers
