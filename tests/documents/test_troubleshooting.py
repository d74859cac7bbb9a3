"""The messages that docs/troubleshooting.md quotes exist in the source."""

from __future__ import annotations

import ast
import html
import re
from functools import cache
from pathlib import Path

import pytest

from tests.workers import CHECKOUT

PAGE = CHECKOUT / "docs" / "troubleshooting.md"
SOURCES = ("manage.py", "pgbr", "jobs", "schedules", "dashboard")
QUOTED = re.findall("“([^”]+)”", PAGE.read_text())
VALUE = "\0"


@cache
def source_texts() -> list[str]:
    """Return all string literals and template texts, with each interpolated value replaced by VALUE."""
    texts = []
    for name in SOURCES:
        place = CHECKOUT / name
        for path in place.rglob("*.py") if place.is_dir() else [place]:
            texts += _texts(path)
    for path in (CHECKOUT / "templates").rglob("*.html"):
        words = re.sub(r"<[^>]*>|{%.*?%}", " ", path.read_text())
        texts.append(html.unescape(re.sub(r"{{.*?}}", VALUE, words)))
    return texts


def _texts(path: Path) -> list[str]:
    found = []
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.JoinedStr):
            parts = [str(part.value) if isinstance(part, ast.Constant) else VALUE for part in node.values]
            found.append("".join(parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.append(node.value)
    return found


@pytest.mark.parametrize("quote", QUOTED)
def test_every_message_quoted_in_the_troubleshooting_guide_exists_in_the_source(quote: str) -> None:
    pattern = re.compile(".*".join(re.escape(part.strip()) for part in quote.split("…")), re.DOTALL)
    assert any(pattern.search(text) for text in source_texts()), "say what the code says now, or drop the row"


def test_troubleshooting_guide_quotes_more_than_15_messages() -> None:
    assert len(QUOTED) > 15
