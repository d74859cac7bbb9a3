"""Classification of COPY statements, and reading of the COPY data embedded in a script."""

from __future__ import annotations

import re
from collections.abc import Iterator

from pgbr.postgres.dumpfiles.script.buffer import ScriptBuffer
from pgbr.postgres.dumpfiles.script.errors import ScriptError, ScriptTruncated
from pgbr.postgres.dumpfiles.script.items import CopyData, CopyEnd, Statement
from pgbr.postgres.dumpfiles.script.lexer import statement_words

_COPY = re.compile(rb"COPY\b", re.IGNORECASE)
_REST_OF_LINE = re.compile(rb"[ \t\r\f\v]*+(?:--[^\r\n]*+\r?)?")
_END = re.compile(rb"\n\\\.\r?\n")
_END_OF_FILE = re.compile(rb"\n\\\.\r?\Z")
_PARTIAL_END = re.compile(rb"\n(?:\\(?:\.\r?)?)?\Z")
_MAX_PARTIAL_END = 4


def copy_direction(item: Statement) -> str:
    """Classify a statement by the source or destination of its COPY data.

    Return "in" for COPY ... FROM STDIN, "out" for COPY ... TO STDOUT, "server" for a server-side file or
    program or an unclear case, and "" for any other statement. The server treats STDIN and STDOUT as
    synonyms, so FROM and TO decide.
    """
    if not _COPY.match(item.text):
        return ""
    depth, direction = 0, ""
    for word in statement_words(item):
        depth += {"(": 1, ")": -1}.get(word.key, 0)
        if direction:
            return direction if word.key in ("STDIN", "STDOUT") else "server"
        if depth == 0:
            direction = {"FROM": "in", "TO": "out"}.get(word.key, "")
    return "server"


def skip_rest_of_line(source: ScriptBuffer) -> None:
    """Advance to the line break before the COPY data, or raise `ScriptError` if SQL precedes it.

    psql would run such SQL only after the data. That makes it a place to hide statements, and pg_dump never
    writes it.
    """
    end = _line_end(source)
    if end < 0:
        raise ScriptTruncated(source.line, "the data of this COPY is missing. The file is truncated.")
    if not _REST_OF_LINE.fullmatch(source.text, source.start, end):
        raise ScriptError(
            source.line, "unexpected text follows COPY … FROM STDIN; on the same line. Remove it."
        )
    source.advance(end)


def has_no_rows(source: ScriptBuffer) -> bool:
    """Return whether the end marker follows the line break at which `skip_rest_of_line` has stopped."""
    while len(source.text) - source.start <= _MAX_PARTIAL_END and source.read_more():
        pass
    return bool(_END.match(source.text, source.start))


def refuse_rest_of_line(source: ScriptBuffer) -> None:
    """Raise `ScriptError` if anything but a comment remains on the current line.

    A setting that changes how text is parsed takes effect immediately on the server, but only from the next
    line in psql.
    """
    end = _line_end(source)
    if not _REST_OF_LINE.fullmatch(source.text, source.start, len(source.text) if end < 0 else end):
        raise ScriptError(
            source.line,
            "a statement that changes the encoding or standard_conforming_strings must be the last one on "
            "its line. Start a new line after it.",
        )


def _line_end(source: ScriptBuffer) -> int:
    """Return the offset of the next line break, or -1 if the input ends first."""
    while (end := source.text.find(b"\n", source.start)) < 0:
        if not source.read_more():
            return -1
    return end


def read_copy_data(source: ScriptBuffer, line: int) -> Iterator[CopyData | CopyEnd]:
    r"""Yield COPY data, in pieces as large as the input chunks, up to a line with only `\.`.

    `line` is the line number of the COPY statement. `source` must be at the line break that precedes the
    data.
    """
    skip = 1
    while True:
        end, after = _find_data_end(source)
        piece = CopyData(source.line + skip, source.text[source.start + skip : end])
        skip = skip if end == source.start else 0
        source.advance(max(end, after))
        if piece.data:
            yield piece
        if after >= 0:
            yield CopyEnd()
            return
        if not source.read_more():
            raise ScriptTruncated(
                line,
                "the data of this COPY has no end marker (\\.). The file is truncated. Use another copy, "
                "or create the dump again. If the marker is there, remove the spaces around it.",
            )


def _find_data_end(source: ScriptBuffer) -> tuple[int, int]:
    """Find the end of the COPY data in the buffer, and return two offsets.

    The first is where the text that is certainly data ends. The second is where the script resumes, or -1 if
    more data may follow.
    """
    text = source.text
    backslash = text.find(b"\\", source.start)  # a much faster search, and often there is none
    at = max(source.start, backslash - 1)
    while backslash >= 0 and (at := text.find(b"\n\\.", at)) >= 0:
        found = _END.match(text, at) or (source.ended and _END_OF_FILE.match(text, at))
        if found:
            return at + 1, found.end()
        at += 1
    half = _PARTIAL_END.search(text, max(source.start, len(text) - _MAX_PARTIAL_END))
    return (half.start() if half else len(text)), -1
