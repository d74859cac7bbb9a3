"""Links between pages lead somewhere, and every page is found from the README."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.documents.pages import anchors, pages
from tests.workers import CHECKOUT

LINK = re.compile(r"""\]\(([^)\s]+)\)|(?:src|srcset)="([^"]+)\"""")


def _broken(page: Path) -> list[str]:
    found = []
    for markdown, picture in LINK.findall(page.read_text()):
        target = markdown or picture
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        file = page.parent / name if name else page
        if not file.exists() or (anchor and anchor not in anchors(file)):
            found.append(target)
    return found


@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_documentation_pages_have_no_broken_links_or_anchors(page: Path) -> None:
    assert _broken(page) == []


@pytest.mark.parametrize("directory", ["bench", "tests", "tests/abuse"])
def test_developer_readmes_have_no_broken_links(directory: str) -> None:
    assert _broken(CHECKOUT / directory / "README.md") == []


def test_the_readme_has_a_row_for_every_page() -> None:
    table = re.findall(r"^\| .*?\]\((docs/[^)]+)\)", (CHECKOUT / "README.md").read_text(), re.MULTILINE)
    assert sorted(table) == sorted(str(page.relative_to(CHECKOUT)) for page in CHECKOUT.glob("docs/*.md"))


def test_source_paths_named_in_the_readme_exist() -> None:
    named = re.findall(r"`((?:jobs|pgbr|docs|tests)/[\w/.]+)`", (CHECKOUT / "README.md").read_text())
    assert [name for name in named if not (CHECKOUT / name).exists()] == []
