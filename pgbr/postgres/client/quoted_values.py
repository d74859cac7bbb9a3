"""Marking of the row values and secrets that a server's messages may quote (see `pgbr.util.private_text`).

Any message can quote a value: a trigger raises what it likes, and a server may speak any language. So
everything is private unless it is known to name only objects. On pgbr's own sessions, the error's fields
decide. The client tools print no SQLSTATE, so there only known English wordings are public.
"""

from __future__ import annotations

import re

import psycopg

from pgbr.postgres.client.server_errors import SEVERITY
from pgbr.util.private_text import hide, private, shorten

MAX_FIELD_CHARS = 1_000
# With these SQLSTATEs and their classes, PostgreSQL's own messages, details and hints name only objects.
NAMING_CLASSES = (
    "00", "01", "08", "0A", "0L", "25", "26", "28", "2B", "2D", "3B", "3D", "3F", "40", "42", "53", "54",
    "55", "57", "58", "XX001", "XX002",
)  # fmt: skip
CONSTRAINT_CLASS = "23"  # The message names the constraint, and the detail quotes the row.
SYNTAX_ERROR = "42601"  # It quotes the statement.
# The source files of PL/pgSQL, PL/Perl, PL/Python and PL/Tcl. A function can raise any text and SQLSTATE.
FUNCTION_SOURCES = ("pl_", "plperl", "plpy", "pltcl")
SERVER_SEVERITIES = ("LOG", "FATAL", "PANIC")  # Such messages are about the server or the session.
NOTICE_SEVERITIES = ("WARNING", "NOTICE", "INFO")  # A tool does not show whether a function sent them.

_NAME = r'"[^"]{0,200}"'
_TYPE = r"type [a-z][\w ]*"
# The public start of each English message about a row, and its SQLSTATE. The rest is private.
ABOUT_ROWS = (
    (
        rf"duplicate key value violates unique constraint {_NAME}|could not create unique index {_NAME}",
        "23505",
    ),
    (rf"[a-z ]+ on table {_NAME} violates foreign key constraint {_NAME}(?: on table {_NAME})?", "23503"),
    (rf"null value in column {_NAME}(?: of relation {_NAME})? violates not-null constraint", "23502"),
    (rf"column {_NAME}(?: of relation {_NAME})? contains null values", "23502"),
    (rf"(?:new row for relation|value for domain) \S+ violates \w+ constraint(?: {_NAME})?", "23514"),
    (rf"check constraint {_NAME}(?: of relation {_NAME})? is violated by some row", "23514"),
    (rf"no partition of relation {_NAME} found for row", "23514"),
    (rf"(?:conflicting key value violates|could not create) exclusion constraint {_NAME}", "23P01"),
    (r"invalid input syntax for type (?:date|time|interval)[a-z ]*:", "22007"),
    (rf"invalid input (?:syntax for {_TYPE}:?|value for enum \S+:)", "22P02"),
    (rf"value too long for {_TYPE}\(\d+\)", "22001"),
    (rf"missing data for column {_NAME}|extra data after last expected column", "22P04"),
    (rf"invalid byte sequence for encoding {_NAME}:", "22021"),
    (rf"invalid value for parameter {_NAME}:", "22023"),
    (r"division by zero", "22012"),
    (r"syntax error at (?:or near|end of input)", SYNTAX_ERROR),
)
# English messages that name only objects, as do their details and hints, by their start or their end.
ABOUT_OBJECTS = re.compile(
    r"(?:permission denied (?:for|to)|must be (?:owner|member|able|superuser)|cannot (?:drop|execute)"
    r"|could not (?:access|create locale|extend|load|obtain|open|read|resize|write)|operator (?:class|does)"
    r"|(?:canceling statement|terminating connection) due to|deadlock detected|out of (?:shared )?memory"
    r"|multiple primary keys|functions in index|query would be affected|unrecognized configuration"
    r"|temporary file size|invalid (?:page in|memory alloc)|(?:missing|unexpected) chunk|compressed \w+ data"
    r"|cache lookup|unsupported XML feature)\b.*"
    rf"|user mapping not found for (?:{_NAME}|user {_NAME}, server {_NAME})"
    r"|(?:relation|table|column|index|sequence|(?:materialized )?view|schema|database|tablespace|role|type"
    r"|function|procedure|operator|constraint|(?:event )?trigger|policy|rule|extension|collation|language"
    r"|publication|subscription|server|foreign-data wrapper|large object|access method|text search)"
    r" .*(?:already exists|does not exist|is not available|must be installed in schema \S+)[a-z, ]*"
    r"|[\w ]{1,40} not supported (?:in|by) this build"
)
# In a log, these start the lines that are not the continuation of a server's message.
_OWN_LINE = re.compile(r"(?:pg_[a-z]+|psql|pgbr):|(?:LOG|FATAL|PANIC):  ")
_SERVER_MESSAGE = re.compile(rf"(?<!\S)({SEVERITY})")
_LABEL = re.compile(r"(?:DETAIL|HINT|CONTEXT|QUERY|STATEMENT|Command was): +")
_COPY_PLACE = re.compile(r"COPY [^\s,]+, line \d+(?:, column [^\s:]+)?:?")
# A tool prints no SQLSTATE or source file. Only this later line tells a function's message from the server's.
RAISED = re.compile(r"CONTEXT: +PL/pgSQL function .* at (?:RAISE|ASSERT)")
_OMITTED = re.compile(r"… \w+ lines omitted …")


def mark_message(message: str) -> str:
    """Mark a server's message that a tool printed. A known message about a row gets its SQLSTATE."""
    if ABOUT_OBJECTS.fullmatch(message):
        return message
    marked, sqlstate = _mark_after_known_start(message)
    return f"{marked} (SQLSTATE {sqlstate})" if sqlstate else marked


def mark_tool_line(line: str) -> str:
    """Mark the server's message in a line that a tool wrote, if it has one."""
    found = _SERVER_MESSAGE.search(line)
    if not found:
        return line
    start, message = line[: found.end()], line[found.end() :]
    # No function can end a session with its own words, and a login is refused before any row is read.
    if found[1].startswith(SERVER_SEVERITIES) or "connection to " in start:
        return line
    return start + (private(message) if found[1].startswith(NOTICE_SEVERITIES) else mark_message(message))


def public_message(line: str) -> str:
    """Return the message that ends a tool's line if it and its details name only objects, or ""."""
    *before, message = _SERVER_MESSAGE.split(line, maxsplit=1)
    is_notice = bool(before) and before[-1].startswith(NOTICE_SEVERITIES)
    return message if ABOUT_OBJECTS.fullmatch(message) and not is_notice else ""


def mark_tool_log(log: str) -> str:
    """Mark the server's messages in a tool's stderr.

    A value or a statement can have many lines, so a message continues until the tool writes its own name.
    """
    lines: list[str] = []
    in_message = details_are_public = False
    public_from = None  # the index of the current message, if it was left unmarked
    for line in log.split("\n"):
        if public_from is not None and RAISED.match(line):
            lines[public_from:] = map(_mark_after_label, lines[public_from:])
            public_from = None
        if _OMITTED.fullmatch(line):  # The next line may be in the middle of a message.
            in_message, details_are_public = True, False
        elif _OWN_LINE.match(line) or not (in_message or _LABEL.match(line)):
            in_message = bool(_SERVER_MESSAGE.search(line))
            details_are_public = bool(public_message(line)) or line.startswith(SERVER_SEVERITIES)
            public_from = len(lines) if in_message and details_are_public else None
            line = mark_tool_line(line)
        elif not (details_are_public and line.startswith(("DETAIL:", "HINT:"))):
            in_message, details_are_public = True, False
            label = _LABEL.match(line)
            start = label.end() if label else 0
            line = line[:start] + _mark_context(line[start:])
        lines.append(line)
    return "\n".join(lines)


def mark_primary(diag: psycopg.errors.Diagnostic) -> str:
    """Return the marked main message of an error or a notice, with the SQLSTATE if it may be about a row."""
    message = _one_line(diag.message_primary or "")
    if _names_only_objects(diag):
        return message
    if _is_from_function(diag):
        message = private(message)
    elif not (diag.sqlstate or "").startswith(CONSTRAINT_CLASS) and not ABOUT_OBJECTS.fullmatch(message):
        message, _ = _mark_after_known_start(message)
    return f"{message} (SQLSTATE {diag.sqlstate})"


def mark_error(error: psycopg.Error, *, context: bool = True) -> str:
    """Return an error as one marked line, with its detail, its hint and optionally its context."""
    diag = error.diag
    if diag.message_primary is None:  # It is libpq's, or psycopg's about a value that it cannot convert.
        return private(str(error)) if isinstance(error, psycopg.DataError) else mark_tool_log(str(error))
    parts = [mark_primary(diag)]
    for label, text in (("DETAIL", diag.message_detail), ("HINT", diag.message_hint)):
        if text:
            line = _one_line(text)
            parts.append(f"{label}: {line if _names_only_objects(diag) else _private_sentence(line)}")
    if context and diag.context:
        parts.append(f"CONTEXT: {_mark_context(_one_line(diag.context))}")
    return " ".join(parts)


def public_reason(error: psycopg.Error) -> str:
    """Return an error's main message without values, for a file that is stored with a backup."""
    return hide(mark_primary(error.diag) if error.diag.message_primary else mark_error(error))


def _names_only_objects(diag: psycopg.errors.Diagnostic) -> bool:
    sqlstate = diag.sqlstate or ""
    return sqlstate.startswith(NAMING_CLASSES) and sqlstate != SYNTAX_ERROR and not _is_from_function(diag)


def _is_from_function(diag: psycopg.errors.Diagnostic) -> bool:
    return (diag.source_file or "").startswith(FUNCTION_SOURCES)


def _mark_after_known_start(message: str) -> tuple[str, str]:
    """Mark a message except for a known start. Return it with the SQLSTATE of that start, or ""."""
    for pattern, sqlstate in ABOUT_ROWS:
        if known := re.match(f"(?:{pattern})(?: |$)", message):
            return known[0] + private(message[known.end() :]), sqlstate
    return private(message), ""


def _mark_after_label(line: str) -> str:
    """Mark a line of a tool's log, except for its label or everything up to the message's severity."""
    found = _LABEL.match(line) or _SERVER_MESSAGE.search(line)
    start = found.end() if found else 0
    return line[:start] + private(line[start:])


def _mark_context(text: str) -> str:
    """Mark a text, except for the table, line and column at which a COPY failed."""
    if place := _COPY_PLACE.match(text):
        return f"{place[0]} {private(text[place.end() :].lstrip())}".rstrip()
    return private(text)


def _private_sentence(text: str) -> str:
    """Leave the full stop outside the mark, where callers can remove it before they add their own."""
    return f"{private(text[:-1])}." if text.endswith(".") else private(text)


def _one_line(text: str) -> str:
    return shorten(" ".join(text[: 2 * MAX_FIELD_CHARS].split()), MAX_FIELD_CHARS, "…")
