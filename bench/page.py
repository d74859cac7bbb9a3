"""Regenerate docs/benchmarks.md and the README's figures from the stored results, without running anything.

    python -m bench.page

Text outside the two markers is preserved.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.figures import SECTIONS, headline

RESULTS = Path(__file__).parent / "results"
# The results that the page does not show. Stored in the repository, they would go out of date unnoticed.
LOCAL_RESULTS = Path("var/bench")
PAGE = Path("docs/benchmarks.md")
README = Path("README.md")
BEGIN, END = "<!-- results -->", "<!-- end of results -->"


def result_file(name: str) -> Path:
    """Return the file in which `make bench` saves a benchmark's result."""
    return (RESULTS if name in SECTIONS else LOCAL_RESULTS) / f"{name}.json"


def write(results: Path, page: Path = PAGE, readme: Path = README) -> None:
    """Update both files from `results`, a directory with one JSON file per benchmark.

    Raise `ValueError` if a file lacks the markers.
    """
    found = [json.loads(file.read_text()) for file in results.glob("*.json")]
    _replace_results(page, rendered(found))
    for result in found:
        if result["bench"] == "sizes":
            _replace_results(readme, "\n\n".join(headline(result)))


def _replace_results(file: Path, new: str) -> None:
    file.write_text(replace_between_markers(file.read_text(encoding="utf-8"), new), encoding="utf-8")


def replace_between_markers(text: str, new: str) -> str:
    """Return `text` with everything between the two markers replaced by `new`."""
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page lacks {BEGIN} … {END}, between which the results are written")
    return f"{before}{BEGIN}\n\n{new}\n\n{END}{after}"


def rendered(found: Sequence[Mapping[str, Any]]) -> str:
    """Return Markdown with each benchmark's method and figures, followed by the machine and the dates."""
    by_name = {result["bench"]: result for result in found}
    parts: list[str] = []
    runs: dict[str, list[str]] = {}
    for name, (title, render) in SECTIONS.items():
        if result := by_name.get(name):
            parts += [f"## {title}", *render(result)]
            runs.setdefault(_hardware(result), []).append(f"`{name}` on {result['at'][:10]}")
    parts.append("## Machine")
    for hardware, dates in runs.items():
        parts.append(f"Measured on {hardware}: {', '.join(dates)}.")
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
