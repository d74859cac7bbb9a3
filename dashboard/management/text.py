"""Formatting of values for terminal output."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from pgbr.logs import escape_controls
from pgbr.util.private_text import reveal
from pgbr.util.text import format_bytes, format_duration

# An apostrophe within a word starts no quotation.
QUOTATION_OR_SPACE = re.compile(r"""((?<!\w)E?'[^'\n]*'|"[^"\n]*")|\s+""")


def printable(text: str) -> str:
    """Return `text` as one line with control characters escaped.

    Untrusted names and error messages must not be able to control the terminal. Only a refusal of the user's
    own request still has private parts, which are shown. Quoted spaces stay, because users paste advised
    statements and commands.
    """
    line = QUOTATION_OR_SPACE.sub(lambda found: found[1] or " ", reveal(text))
    return escape_controls(line.strip())


def format_json(value: Mapping[str, Any]) -> str:
    """Return `value` as one line of JSON that is safe for terminals and line-based readers.

    JSON itself does not escape C1 controls, line and paragraph separators, or bidirectional marks.
    """
    line = json.dumps(value, default=str, ensure_ascii=False)
    return line if line.isprintable() else json.dumps(value, default=str)


def format_size(number: int | None) -> str:
    """Format a number of bytes, or return "-" if it is unknown."""
    return "-" if number is None else format_bytes(number)


def format_seconds(seconds: float | None) -> str:
    return "-" if seconds is None else format_duration(seconds)


def format_elapsed(start: datetime | None, end: datetime | None) -> str:
    """Format the time from `start` to `end`, or return "-" if either is missing."""
    return format_seconds((end - start).total_seconds()) if start and end else "-"


def format_time(value: datetime | None) -> str:
    """Format a time in UTC to the second, or return "-" for None."""
    return value.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%SZ") if value else "-"


def format_table(head: Sequence[str], lines: Sequence[Sequence[str]], right: Sequence[int] = ()) -> list[str]:
    """Return the lines of a table in which each column is as wide as its longest cell.

    `right` lists the indexes of the right-aligned columns.
    """
    rows = [head, *lines]
    widths: list[int] = []
    for column in range(len(head)):
        widths.append(max(len(row[column]) for row in rows))
    table: list[str] = []
    for row in rows:
        cells: list[str] = []
        for column, cell in enumerate(row):
            if column in right:
                cells.append(cell.rjust(widths[column]))
            else:
                cells.append(cell.ljust(widths[column]))
        table.append("  ".join(cells).rstrip())
    return table
