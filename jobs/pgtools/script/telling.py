"""One-line formatting of server errors, and of statements with their literals hidden."""

from __future__ import annotations

import re

import psycopg

from .items import Statement

LONGEST_HEAD = 120
LONGEST_REASON = 600
# The meaning of a backslash in a literal depends on settings, so everything after one is hidden.
_LITERAL = re.compile(r"'(?:[^'\\]|'')*(?:'|\\.*|$)|\$\w*\$.*")
_COPY_LINE = re.compile(r"^COPY .+?, line (\d+)", re.MULTILINE)


def head(text: bytes) -> str:
    """Return the start of a statement, in at most `LONGEST_HEAD` characters.

    Literals are hidden because they can be passwords.
    """
    words = " ".join(text[: 8 * LONGEST_HEAD].decode("utf-8", "replace").split())
    words = _LITERAL.sub("'…'", words)
    return words if len(words) <= LONGEST_HEAD else f"{words[: LONGEST_HEAD - 1]}…"


def reason(error: psycopg.Error) -> str:
    """Return the message from the server or libpq as one line."""
    said = error.diag
    if said.message_primary is None:
        return " ".join(str(error).split())[:LONGEST_REASON]
    parts = [f"{said.severity}: {said.message_primary}"]
    for name, text in (("DETAIL", said.message_detail), ("HINT", said.message_hint)):
        if text:
            parts.append(f"{name}: {text}")
    return " ".join(" ".join(parts).split())[:LONGEST_REASON]


def line_of(error: psycopg.Error, item: Statement, data_line: int) -> int:
    """Return the script line to which a server error refers.

    `data_line` is the first line of the COPY data, or 0 for other statements.
    """
    row = _COPY_LINE.search(error.diag.context or "")
    if row and data_line:
        return data_line + int(row[1]) - 1
    position = error.diag.statement_position
    if position and position.isdecimal():
        return item.line + item.text.decode("utf-8", "replace")[: int(position) - 1].count("\n")
    return item.line
