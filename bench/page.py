"""Regenerate docs/benchmarks.md from the stored results, without running any benchmark.

    python -m bench.page

Text outside the two markers is preserved.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.figures import SECTIONS
from bench.suite import SUITE

RESULTS = Path(__file__).parent / "results"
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
    page.write_text(
        replace_between_markers(page.read_text(encoding="utf-8"), rendered(found)), encoding="utf-8"
    )


def replace_between_markers(text: str, new: str) -> str:
    """Return `text` with everything between the two markers replaced by `new`."""
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page lacks {BEGIN} … {END}, between which the results are written")
    return f"{before}{BEGIN}\n\n{new}\n\n{END}{after}"


def rendered(found: Sequence[Mapping[str, Any]]) -> str:
    """Return Markdown with each benchmark's method and figures, followed by the machines and dates."""
    by_name = {result["bench"]: result for result in found}
    parts: list[str] = []
    runs: dict[str, list[str]] = {}
    for name, (title, render) in SECTIONS.items():
        if result := by_name.get(name):
            parts += [f"## {title}", *render(result)]
            line = f"- {title} (`{name}`, {result['at'][:10]}, {result['machine']['load']})"
            runs.setdefault(f"Measured on {_hardware(result)}:", []).append(line)
    parts += [
        "## Machines and dates",
        "Each section is listed with its name for `make bench ONLY=NAME`, its date, and the load average at "
        "its start.",
    ]
    for caption, lines in runs.items():
        parts += [caption, "\n".join(lines)]
    return "\n\n".join(parts)


def _hardware(result: Mapping[str, Any]) -> str:
    machine = result["machine"]
    system = " ".join(machine["system"].split("-")[:2])
    return (
        f"{machine['cores']} {machine['processor'] or 'CPU'} cores with {machine['memory']} GB of memory, "
        f"{system} and Python {machine['python']}"
    )


if __name__ == "__main__":
    write(RESULTS)
