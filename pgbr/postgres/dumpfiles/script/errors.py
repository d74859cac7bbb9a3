"""Errors that occur while loading an SQL script, and their formatting with literals hidden."""

from __future__ import annotations

import re
from dataclasses import replace

import psycopg

from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.quoted_values import mark_error
from pgbr.postgres.client.server_errors import ErrorFacts, ErrorText, facts_of
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.util.private_text import private, shorten

MAX_HEAD_CHARS = 120
MAX_REASON_CHARS = 600
# The meaning of a backslash in a literal depends on settings, so everything after one is hidden.
_LITERAL = re.compile(r"'(?:[^'\\]|'')*(?:'|\\.*|$)|\$\w*\$.*")
# A definition up to any value of a setting, or another statement up to its table.
_PUBLIC_START = re.compile(
    r"(?:ALTER|SET) .*?\w\.\w+\"? (?:TO|=) (?!')"
    r"|(?:ALTER|ANALYZE|BEGIN|COMMENT|COMMIT|COPY|CREATE|DROP|END|GRANT|LOCK|REFRESH|RESET|REVOKE|SECURITY|SET"
    r"|TRUNCATE|VACUUM)\b.*|(?:INSERT INTO|UPDATE|DELETE FROM) [^\s(]+ ?"
    r"|(?:SELECT|CALL|DO|WITH) (?:[\w.]+\()?",
    re.IGNORECASE,
)
# "COPY orders, line 3" in the server's language.
_COPY_LINE = re.compile(r"^\S{0,64}COPY.{0,200}?[,、] ?[^\W\d]{1,20} ?(\d+)", re.MULTILINE)


class ScriptError(PgToolsError):
    """A script is truncated or contains something that pgbr does not run. `line` starts at 1."""

    def __init__(self, line: int, reason: str) -> None:
        self.line = line
        super().__init__(f"Line {line}: {reason}")


class ScriptTruncated(ScriptError):
    """A script ends inside a statement or its data."""


class ScriptFailed(PgToolsError):
    """The server rejected a statement, or the connection was lost.

    `line` is the line in the script, or 0 for one of pgbr's own statements. `head` is the start of the
    statement without its literals, and `reason` is the server's message.
    """

    def __init__(self, line: int, head: str, reason: str) -> None:
        self.line = line
        self.head = head
        self.reason = reason
        super().__init__(format_script_error(line, head, reason))

    @property
    def refused(self) -> bool:
        """Return whether the server replied with an error, so the statement certainly had no effect."""
        cause = self.__cause__
        return isinstance(cause, psycopg.Error) and cause.diag.severity_nonlocalized == "ERROR"


class Interrupted(Exception):
    """The load was stopped on request. The query was cancelled and any open transaction rolled back."""


def format_script_error(line: int, head: str, reason: str) -> str:
    """Format an error as one line with its line number, statement and reason."""
    text = f"{f'line {line}: ' if line else ''}{head}: {reason}"
    return ErrorText(text, replace(facts_of(reason), statement=head))


def statement_head(text: bytes) -> str:
    """Return the start of a statement, in at most `MAX_HEAD_CHARS` characters.

    Literals are hidden because they can be passwords. Numbers and bare words can be values too, so they are
    marked as private, except in a definition.
    """
    words = " ".join(text[: 8 * MAX_HEAD_CHARS].decode("utf-8", "replace").split())
    words = _LITERAL.sub("'…'", words)
    if len(words) > MAX_HEAD_CHARS:
        words = f"{words[: MAX_HEAD_CHARS - 1]}…"
    public = _PUBLIC_START.match(words)
    end = public.end() if public else 0
    return words[:end] + private(words[end:])


def format_server_error(error: psycopg.Error) -> str:
    """Return the message from the server or libpq as one line. The server's is an `ErrorText`."""
    diag = error.diag
    if diag.message_primary is None:
        return shorten(" ".join(mark_error(error).split()), MAX_REASON_CHARS)
    text = f"{diag.severity_nonlocalized or diag.severity}: {mark_error(error, context=False)}"
    return ErrorText(shorten(text, MAX_REASON_CHARS), ErrorFacts.from_error(error))


def error_line(error: psycopg.Error, item: Statement, data_line: int) -> int:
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


def explain_characters(error: psycopg.Error, *, is_sql_ascii: bool) -> str:
    """Return the text to append to a server error that a script's characters have caused, or ""."""
    if isinstance(error, psycopg.errors.SyntaxError) and "\xa0" in (error.diag.message_primary or ""):
        return ". It has a no-break space (U+00A0), as text from a web page does. Retype that space."
    if is_sql_ascii and isinstance(error, psycopg.errors.CharacterNotInRepertoire):
        return (
            ". The script is in SQL_ASCII. Restore it into a database with that encoding, or name its "
            "real encoding in SET client_encoding."
        )
    return ""
