"""Links between pages lead somewhere, and every page is listed in docs/README.md."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.documents.pages import anchors, pages
from tests.workers import CHECKOUT

LINK = re.compile(r"""\]\(([^)\s]+)\)|(?:src|srcset)="([^"]+)\"""")
GROUPS = ["Start", "Get data back", "Protect", "Move", "Operate", "Reference"]
# Files of pgbr 1.1.0 name these pages, and its users have copied some of those files.
RELEASED_PAGES = [
    "benchmarks.md",
    "cli.md",
    "config-file.md",
    "configuration.md",
    "install.md",
    "kubernetes.md",
    "monitoring-reference.md",
    "monitoring.md",
    "proxy.md",
    "python-api.md",
    "security.md",
    "storage.md",
]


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


def test_no_page_has_a_diagram_that_the_site_cannot_draw() -> None:
    assert [page.name for page in pages() if "```mermaid" in page.read_text()] == []


def test_the_contents_have_one_row_for_every_page() -> None:
    contents = CHECKOUT / "docs" / "README.md"
    rows = re.findall(r"^\| \[[^]]+\]\(([^)/]+)\)", contents.read_text(), re.MULTILINE)
    assert sorted([*rows, contents.name]) == sorted(page.name for page in CHECKOUT.glob("docs/*.md"))


def test_the_readme_is_short_and_links_to_every_group_of_the_contents() -> None:
    readme = (CHECKOUT / "README.md").read_text()
    assert re.findall(r"^## (.+)", (CHECKOUT / "docs" / "README.md").read_text(), re.MULTILINE) == GROUPS
    assert re.findall(r"^\| \[([^]]+)\]\(docs/README\.md#", readme, re.MULTILINE) == GROUPS
    assert len(readme.split()) < 700


def test_pages_that_a_release_names_still_exist() -> None:
    assert [name for name in RELEASED_PAGES if not (CHECKOUT / "docs" / name).exists()] == []


def test_source_paths_named_in_the_readme_exist() -> None:
    named = re.findall(r"`((?:jobs|pgbr|docs|tests)/[\w/.]+)`", (CHECKOUT / "README.md").read_text())
    assert [name for name in named if not (CHECKOUT / name).exists()] == []
