"""Benchmark results, printed as Markdown and saved as the JSON that `bench.page` reads."""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Any

LOAD_AT_START = round(os.getloadavg()[0], 2)  # A load far above 0 means that the results are noisy.
# Printed column headings that differ from the field names, which the JSON results use.
HEADINGS = {
    "way": "method",
    "what": "measurement",
    "of": "method",
    "to": "baseline",
    "jobs_a_second": "jobs per second",
    "of_procrastinate": "ratio to procrastinate",
    "twice": "run twice",
    "verdict": "result",
}


@dataclass(frozen=True)
class Section:
    """A table of results.

    `rows` are instances of one dataclass, whose fields are the columns. `note` is Markdown that explains the
    columns and the conditions of the measurement.
    """

    title: str
    rows: Sequence[Any]
    note: str = ""


@dataclass(frozen=True)
class Aim:
    """A performance target and the measured result, both formatted as text."""

    what: str
    aim: str
    reached: str
    met: bool


def at_most(what: str, value: float, limit: float, unit: str = "", detail: str = "") -> Aim:
    """Compare `value` with an upper limit. `detail`, such as the spread, is shown after the value."""
    return Aim(what, f"<= {limit:g}{unit}", _format_value(value, unit, detail), value <= limit)


def at_least(what: str, value: float, limit: float, unit: str = "", detail: str = "") -> Aim:
    """Compare `value` with a lower limit. `detail`, such as the spread, is shown after the value."""
    return Aim(what, f">= {limit:g}{unit}", _format_value(value, unit, detail), value >= limit)


def _format_value(value: float, unit: str, detail: str) -> str:
    return f"{round(value, 3):g}{unit}{f' ({detail})' if detail else ''}"


def ratio_with_range(ours: Sequence[float], baseline: Sequence[float]) -> tuple[float, float, float]:
    """Return the ratio of two methods' medians, and the lowest and highest ratio within one round."""
    rounds = [mine / its for mine, its in zip(ours, baseline, strict=True)]
    return round(median(ours) / median(baseline), 3), round(min(rounds), 3), round(max(rounds), 3)


def format_range(lowest: float, highest: float) -> str:
    """Format the range of the rounds' ratios, with a label unless one method won every round."""
    return f"{lowest:.2f} to {highest:.2f}{', within noise' if lowest <= 1 <= highest else ''}"


def table(rows: Sequence[Any]) -> str:
    """Return a Markdown table of instances of one dataclass, with its fields as columns."""
    heads = [HEADINGS.get(field.name, field.name.replace("_", " ")) for field in fields(rows[0])]
    return markdown(heads, [[getattr(row, field.name) for field in fields(rows[0])] for row in rows])


def markdown(heads: Sequence[str], rows: Sequence[Sequence[Any]]) -> str:
    """Return a Markdown table with text aligned left and numbers aligned right."""
    rule = ["---" if isinstance(cell, str) else "--:" for cell in rows[0]]
    lines = [heads, rule, *([str(cell).replace("|", r"\|") for cell in row] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def add_json_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to FILE as JSON")


def conclude(
    bench: str, sections: Sequence[Section], aims: Sequence[Aim], file: Path | None, **facts: Any
) -> None:
    """Print a benchmark's results and, if `file` is given, save them as JSON.

    `facts` are the parameters of the run, such as the database size. They are shown above the tables.
    """
    sections = [section for section in sections if section.rows]
    told = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in facts.items())
    where = machine()
    print(f"\n{told}; {where['cores']} cores, load average {where['load']} at the start.")
    for section in sections:
        print(f"\n{section.title}\n\n{table(section.rows)}")
        if section.note:
            print(f"\n{section.note}")
    for aim in aims:
        print(f"\n{aim.what}: {aim.reached}, target {aim.aim}: {'met' if aim.met else 'MISSED'}")
    if file is not None:
        save(bench, sections, aims, file, **facts)


def save(bench: str, sections: Sequence[Section], aims: Sequence[Aim], file: Path, **facts: Any) -> None:
    """Write a benchmark's results as JSON."""
    content = {
        "bench": bench,
        "at": datetime.now(UTC).isoformat(timespec="minutes"),
        "machine": machine(),
        "facts": facts,
        "aims": [asdict(aim) for aim in aims],
        "sections": [_as_json(section) for section in sections],
    }
    file.write_text(json.dumps(content, indent=1) + "\n", encoding="utf-8")


def machine() -> dict[str, Any]:
    """Describe this machine. "memory" is in GB; "load" is the one-minute average before the run."""
    return {
        "system": platform.platform(),
        "processor": _first(r"^model name\s*: (.*)$", "/proc/cpuinfo"),
        "cores": os.cpu_count(),
        "memory": round(int(_first(r"^MemTotal:\s*(\d+)", "/proc/meminfo") or 0) * 1024 / 10**9),
        "python": platform.python_version(),
        "load": LOAD_AT_START,
    }


def _first(pattern: str, file: str) -> str:
    """Return the first group that `pattern` matches in `file`.

    Return an empty string if there is no match or the file does not exist, as on systems other than Linux.
    """
    try:
        found = re.search(pattern, Path(file).read_text(), re.MULTILINE)
    except OSError:
        return ""
    return found[1] if found else ""


def _as_json(section: Section) -> dict[str, Any]:
    names = [field.name for field in fields(section.rows[0])]
    return {
        "title": section.title,
        "note": section.note,
        "heads": [name.replace("_", " ") for name in names],
        "rows": [[getattr(row, name) for name in names] for row in section.rows],
    }
