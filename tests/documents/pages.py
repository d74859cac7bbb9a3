"""Helpers that find documentation pages, parse them and run their code blocks."""

from __future__ import annotations

import re
import subprocess
from collections import Counter
from pathlib import Path
from textwrap import dedent

from tests.workers import CHECKOUT

FENCED = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)
# A code block follows a blank line and is indented by at least four spaces.
INDENTED = re.compile(r"(?<=\n\n)(?: {4,}\S.*\n|\n(?= {4}))+")


def pages() -> list[Path]:
    """Return the top-level Markdown files and all those under docs/."""
    return sorted([*CHECKOUT.glob("*.md"), *CHECKOUT.glob("docs/**/*.md")])


def blocks(page: Path) -> list[str]:
    """Return the page's indented code blocks, in order."""
    return [dedent(found) for found in INDENTED.findall(FENCED.sub("", page.read_text()))]


def anchors(page: Path) -> set[str]:
    """Return the link anchors that GitHub generates for the page's headings."""
    seen, found = Counter[str](), set()
    for heading in re.findall(r"^#+ +(.+?) *$", FENCED.sub("", page.read_text()), re.MULTILINE):
        words = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading).lower()
        name = re.sub(r"[^\w\- ]", "", words).replace(" ", "-")
        found.add(f"{name}-{seen[name]}" if seen[name] else name)
        seen[name] += 1
    return found


def follow(block: str, folder: Path, environment: dict[str, str], *, told: str = "") -> str:
    """Run a code block in a shell in `folder`, with `told` as standard input, and return its output.

    The shell has no controlling terminal, so passwords are also read from standard input.
    """
    done = subprocess.run(
        ["bash", "-e", "-o", "pipefail", "-c", block],
        cwd=folder,
        env=environment,
        input=told,
        capture_output=True,
        text=True,
        start_new_session=True,
        timeout=900,
        check=False,
    )
    assert done.returncode == 0, f"{block}\n{done.stdout}{done.stderr}"
    return done.stdout
