"""Generation of the results in docs/benchmarks.md. Text outside the two markers is preserved."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.report import markdown
from bench.suite import SUITE

PAGE = Path("docs/benchmarks.md")
BEGIN, END = "<!-- results -->", "<!-- end of results -->"


def write(results: Path, page: Path = PAGE) -> None:
    """Update the page from `results`, a directory with one JSON file per benchmark.

    Raise `ValueError` if the page lacks the markers.
    """
    found = [
        json.loads(file.read_text())
        for file in (results / f"{one.name}.json" for one in SUITE)
        if file.exists()
    ]
    page.write_text(between_marks(page.read_text(encoding="utf-8"), rendered(found)), encoding="utf-8")


def between_marks(text: str, new: str) -> str:
    """Return `text` with everything between the two markers replaced by `new`."""
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page lacks {BEGIN} … {END}, between which the results are written")
    return f"{before}{BEGIN}\n\n{new}\n\n{END}{after}"


def rendered(found: Sequence[Mapping[str, Any]]) -> str:
    """Return Markdown with a table of all targets, followed by the results of each benchmark."""
    aims = [
        [aim["what"], aim["aim"], aim["reached"], "yes" if aim["met"] else "**no**"]
        for result in found
        for aim in result["aims"]
    ]
    parts = ["## Aims", markdown(["what", "aim", "reached", "met"], aims)] if aims else []
    titles = {bench.name: bench.title for bench in SUITE}
    for result in found:
        parts += [f"## {titles[result['bench']]}", _circumstances(result)]
        for section in result["sections"]:
            parts += [f"### {section['title']}", markdown(section["heads"], section["rows"])]
            parts += [section["note"]] if section["note"] else []
    return "\n\n".join(parts)


def _circumstances(result: Mapping[str, Any]) -> str:
    where = result["machine"]
    facts = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in result["facts"].items())
    return (
        f"{result['at']}: {facts}. {where['processor'] or where['system']}, {where['cores']} cores, "
        f"{where['memory']} GB, {where['system']}, Python {where['python']}, load {where['load']} before."
    )
