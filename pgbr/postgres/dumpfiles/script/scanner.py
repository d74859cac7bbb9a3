"""Splitting of an SQL script into statements, COPY data and meta-commands as psql does, executing nothing."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import islice

from pgbr.postgres.dumpfiles.script.buffer import ScriptBuffer, check_statement_size, needs_masking
from pgbr.postgres.dumpfiles.script.copy_data import (
    copy_direction,
    has_no_rows,
    read_copy_data,
    refuse_rest_of_line,
    skip_rest_of_line,
)
from pgbr.postgres.dumpfiles.script.errors import ScriptError, ScriptTruncated
from pgbr.postgres.dumpfiles.script.items import Item, Quit, Restrict, Statement
from pgbr.postgres.dumpfiles.script.lexer import (
    BLANK,
    Word,
    describe_ambiguity,
    iter_words,
    last_token_start,
    plain_text_end,
    statement_words,
    token_end,
)
from pgbr.postgres.dumpfiles.script.meta_commands import SEND, meta_command_error, parse_meta_commands
from pgbr.postgres.dumpfiles.script.non_sql import skip_non_sql
from pgbr.postgres.dumpfiles.script.truncation import HEADER, TruncationDetector

_COMMENTS = (b"/*", b"--")
_SETTING = re.compile(rb"SET (client_encoding|standard_conforming_strings) = '?(\w+)'?")

_FUNCTION_HEADS = {
    ("CREATE", "FUNCTION"), ("CREATE", "PROCEDURE"),
    ("CREATE", "OR", "REPLACE", "FUNCTION"), ("CREATE", "OR", "REPLACE", "PROCEDURE"),
}  # fmt: skip


def skip_blank(source: ScriptBuffer, dumps: TruncationDetector) -> bool:
    """Skip white space and comments, and return False if the script ends there."""
    while True:
        blank = BLANK.match(source.masked_text, source.start)
        _skip_to(source, blank.end() if blank else source.start, dumps)
        rest = source.masked_text[source.start : source.start + 2]
        if rest in _COMMENTS:
            _skip_to(source, _token_end(source, 0, standard_strings=True) + source.start, dumps)
        elif len(rest) == 2 or not source.read_more():
            return rest != b""


def _skip_to(source: ScriptBuffer, end: int, dumps: TruncationDetector) -> None:
    if end - source.start >= len(HEADER) and not source.text.startswith(b"/*", source.start):
        dumps.read_comments(source.text[source.start : end], source.line)
    source.advance(end)


def is_separator(source: ScriptBuffer, at: int) -> bool:
    r"""Return whether `\;` is at offset `at` from the current position."""
    return source.masked_text.startswith(b"\\;", source.start + at)


def next_statement(source: ScriptBuffer, *, standard_strings: bool) -> bytes:
    r"""Consume and return the next statement, without its terminating semicolon.

    Semicolons inside parentheses, function bodies, strings and comments do not end it. `\;` does: psql uses
    it to send several statements in one message, but here each is sent separately.
    """
    at = depth = 0  # `at` is relative to source.start, because the buffer moves
    body = FunctionBodyTracker()
    while True:
        at = _plain_text_end(source, at, standard_strings)
        sign = source.masked_text[source.start + at : source.start + at + 1]
        if sign == b"":
            raise ScriptTruncated(
                source.line,
                "the file ends inside this statement. The file is truncated, or a semicolon is missing.",
            )
        if sign in b"()":
            depth = max(0, depth + (1 if sign == b"(" else -1))
            at += 1
            continue
        if sign not in b";\\":
            at = _unambiguous_token_end(source, at, standard_strings=standard_strings)
            continue
        end = source.start + at
        inside = depth > 0 or body.is_open(source.masked_text, source.start, end, standard_strings)
        if sign == b"\\" and (inside or not is_separator(source, at)):
            return _take_at_command(source, at, inside=inside)
        if not inside:
            return _take_statement(source, at, 2 if sign == b"\\" else 1)
        at += 1


def _plain_text_end(source: ScriptBuffer, at: int, standard_strings: bool) -> int:
    while True:
        start = source.start + at
        end = plain_text_end(source.masked_text, start, standard_strings=standard_strings)
        if source.ended or len(source.masked_text) - end > 1:
            return end - source.start
        at = last_token_start(source.masked_text, start, end) - source.start
        source.read_more()


def _unambiguous_token_end(source: ScriptBuffer, at: int, *, standard_strings: bool) -> int:
    end = _token_end(source, at, standard_strings=standard_strings)
    text, start = source.masked_text, source.start
    if problem := describe_ambiguity(text, start + at, start + end, standard_strings=standard_strings):
        raise ScriptError(source.line + source.text.count(b"\n", start, start + at), problem)
    return end


def _token_end(source: ScriptBuffer, at: int, *, standard_strings: bool) -> int:
    while True:
        end = token_end(source.masked_text, source.start + at, standard_strings=standard_strings)
        if end >= 0 and (end < len(source.masked_text) or source.ended):
            return end - source.start
        if not source.read_more() and end < 0:
            raise ScriptTruncated(
                source.line,
                "the file ends inside a string or comment of this statement. The file is truncated.",
            )


def _take_statement(source: ScriptBuffer, at: int, width: int) -> bytes:
    check_statement_size(at, source.line)
    text = source.text[source.start : source.start + at]
    source.advance(source.start + at + width)
    return text


def _rest_of_line(source: ScriptBuffer, at: int) -> bytes:
    """Return the text from offset `at` after the current position up to the next line break."""
    while (end := source.text.find(b"\n", source.start + at)) < 0 and source.read_more():
        pass
    return source.text[source.start + at : end if end >= 0 else None]


def _take_at_command(source: ScriptBuffer, at: int, *, inside: bool) -> bytes:
    r"""Consume and return a statement that ends with `\g`. Raise `ScriptError` for any other command."""
    command = _rest_of_line(source, at)
    if not inside and SEND.fullmatch(command):
        return _take_statement(source, at, len(command))
    source.advance(source.start + at)
    raise meta_command_error(command, source.line, in_statement=True)


class FunctionBodyTracker:
    """A tracker for whether each semicolon of one statement is inside a function body.

    psql counts BEGIN, CASE and END outside parentheses in statements that start with one of
    `_FUNCTION_HEADS`. BEGIN is not a reserved word and can be the name of a function or column, so here it
    counts only before ATOMIC.
    """

    def __init__(self) -> None:
        self._is_function: bool | None = None
        self._scanned = 0
        self._depth = self._parentheses = 0

    def is_open(self, text: bytes, start: int, end: int, standard_strings: bool) -> bool:
        """Return whether offset `end` is inside a function body.

        `start` is the offset of the statement, and `end` must increase from call to call.
        """
        if self._is_function is None:
            head = text[start : start + 6]
            other = head.isalpha() and head.upper() != b"CREATE"  # fast path for most statements
            self._is_function = not other and _is_function(text[start:end])
        if self._is_function:
            self._count(text[start + self._scanned : end], standard_strings)
            self._scanned = end - start
        return self._depth > 0

    def _count(self, text: bytes, standard_strings: bool) -> None:
        before = ""
        for word in iter_words(text, standard_strings=standard_strings):
            self._parentheses = max(0, self._parentheses + {"(": 1, ")": -1}.get(word.key, 0))
            if self._parentheses == 0:
                if (before, word.key) == ("BEGIN", "ATOMIC") or (word.key == "CASE" and self._depth):
                    self._depth += 1
                elif word.key == "END" and self._depth:
                    self._depth -= 1
            before = word.key


def _is_function(text: bytes) -> bool:
    """Return whether the statement creates a function or procedure.

    Like psql, this considers only the leading identifiers and ignores other characters.
    """
    first = [word.key for word in islice(filter(_is_name, iter_words(text)), 4)]
    return any(tuple(first[: len(head)]) == head for head in _FUNCTION_HEADS)


def _first_name(item: Statement) -> str:
    return next((word.key for word in statement_words(item) if _is_name(word)), "")


def _is_name(word: Word) -> bool:
    return len(word.key) > 1 or word.key == "_" or word.key.isalpha() or not word.key.isascii()


class Scanner:
    """A lazy iterator over the items of a script, which raises `ScriptError` for input that is not SQL.

    Between items, the consumer can change how the remaining text is parsed by setting `standard_strings`
    (standard_conforming_strings) and `encoding` (client_encoding, as the server reports it).

    With `on_stray(line, name)`, byte order marks and terminal output between statements are skipped.
    """

    def __init__(self, chunks: Iterable[bytes], on_stray: Callable[[int, str], None] | None = None) -> None:
        self._source = ScriptBuffer(chunks)
        self._on_stray = on_stray
        self.standard_strings = True
        self._dumps = TruncationDetector()
        self._quit = False

    @property
    def encoding(self) -> str:
        return self._source.encoding

    @encoding.setter
    def encoding(self, name: str) -> None:
        self._source.encoding = name

    def follow_setting(self, item: Statement) -> None:
        """Apply a statement with which pg_dump changes the parsing, for a consumer that has no server."""
        if setting := _SETTING.fullmatch(item.text):
            if setting[1] == b"client_encoding":
                self.encoding = setting[2].decode().upper()
            else:
                self.standard_strings = setting[2] != b"off"

    @property
    def in_dump(self) -> bool:
        """Whether the current item is between the opening and closing comments of a dump."""
        return self._dumps.in_dump

    def __iter__(self) -> Iterator[Item]:
        source, dumps = self._source, self._dumps
        while not self._quit and skip_blank(source, dumps):
            if dumps.found:
                yield from self._take_found()
            if self._on_stray and (skipped := skip_non_sql(source)):
                self._on_stray(source.line, skipped)
                continue
            if source.masked_text.startswith(b"\\", source.start) and not is_separator(source, 0):
                yield from self._read_meta_commands()
            else:
                yield from self._read_statement()
        dumps.end(source.line, "\\quit" if self._quit else "end of the file")
        yield from self._take_found()

    def _take_found(self) -> Iterable[Item]:
        found, self._dumps.found = self._dumps.found, []
        return found

    def _read_statement(self) -> Iterator[Item]:
        source, line = self._source, self._source.line
        text = next_statement(source, standard_strings=self.standard_strings)
        item = Statement(line, text, standard_strings=self.standard_strings, encoding=self.encoding)
        if not text[:1].isalpha() and _first_name(item) == "COPY":
            # Some versions of psql skip the following lines as data, and others run them.
            raise ScriptError(line, "unexpected text precedes COPY. Remove it.")
        if copy_direction(item) == "in":
            skip_rest_of_line(source)
            is_empty = text.endswith(b" FROM stdin") and has_no_rows(source)
            item = replace(item, takes_data=True, is_empty_copy=is_empty)
        if text:
            before = self._scan_settings
            yield item
            if self._scan_settings != before:
                refuse_rest_of_line(source)
        if item.takes_data:
            yield from read_copy_data(source, line)

    @property
    def _scan_settings(self) -> tuple[bool, str]:
        """Return the settings that affect scanning. All encodings that need no masking are equivalent."""
        return self.standard_strings, self.encoding if needs_masking(self.encoding) else ""

    def _read_meta_commands(self) -> Iterator[Item]:
        source, line = self._source, self._source.line
        text = _rest_of_line(source, 0)
        source.advance(source.start + len(text))
        for command in parse_meta_commands(
            text, line, standard_strings=self.standard_strings, encoding=self.encoding
        ):
            if isinstance(command, Quit):
                self._quit = True
                return
            if isinstance(command, Restrict):
                self._dumps.restrict(command, line)
            elif isinstance(command, Statement) and command.takes_data:
                skip_rest_of_line(source)
                yield command
                yield from read_copy_data(source, line)
            else:
                yield command
