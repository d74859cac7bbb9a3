"""An SQL lexer for bytes that follows PostgreSQL's scan.l and psql's psqlscan.l.

The end offset of a token that is incomplete in the given text is -1, and the caller retries with more input.
Repeated groups are possessive and keep no backtracking state, so any text takes linear time and constant
memory.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from pgbr.postgres.dumpfiles.script.buffer import mask_multibyte, needs_masking
from pgbr.postgres.dumpfiles.script.items import Statement

SPACE = rb"[ \t\n\r\f\v]"
NAME = rb"[A-Za-z_\x80-\xff][A-Za-z0-9_$\x80-\xff]*+"
# Some psql versions treat an identifier after a number as part of that number, and after a colon it is a psql
# variable. In both cases no quote may follow.
_TAIL = rb"(?<=[0-9.:])[A-Za-z_\x80-\xff][A-Za-z0-9_\x80-\xff]*+(?!['$])"
COMMENT = rb"--[^\r\n]*+"
# A token that ends in one of these bytes could continue in the next chunk.
CONTINUATION_BYTES = bytes(
    [*b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_$&/-", *range(128, 256)]
)


def _many(*alternatives: bytes) -> bytes:
    """Return a possessive pattern that matches any number of the alternatives."""
    return rb"(?:" + b"|".join(alternatives) + rb")*+"


_COMMENT_LINE = COMMENT + rb"[\r\n]"
BLANK = re.compile(_many(SPACE + rb"++", _COMMENT_LINE))
_BODY = re.compile(rb"'" + _many(rb"[^'\\]++", rb"\\.", rb"''") + rb"'", re.DOTALL)
# Two literals separated by a line break form one literal, of the first one's kind.
_CONTINUED = re.compile(
    _many(rb"[ \t\f\v]++", COMMENT) + rb"[\r\n]" + _many(SPACE + rb"++", _COMMENT_LINE) + rb"(?=')"
)
_AFTER = re.compile(_many(SPACE + rb"++", COMMENT) + rb"(?:-\Z)?")
_BLOCK = re.compile(rb"/\*|\*/")
_DOLLAR = re.compile(rb"\$(?:[A-Za-z_\x80-\xff][A-Za-z0-9_\x80-\xff]*+)?\$")
_PARTIAL_DOLLAR = re.compile(rb"\$(?:[A-Za-z_\x80-\xff][A-Za-z0-9_\x80-\xff]*+)?\Z")


def _plain_text_pattern(prefixes: bytes, *literals: bytes) -> re.Pattern[bytes]:
    atoms = (
        rb"[^'\"();\\$/\-A-Za-z_\x80-\xff]++", rb"(?<![0-9.:])(?!" + prefixes + rb"')" + NAME,
        rb"(?!" + prefixes + rb"')" + _TAIL, *literals, rb'"[^"]*+"',
        _COMMENT_LINE, rb"-(?!-)", rb"/(?!\*)", rb"\$[0-9]++",
    )  # fmt: skip
    flat = rb"\(" + _many(*atoms) + rb"\)"
    nested = rb"\(" + _many(*atoms, flat) + rb"\)"
    return re.compile(_many(*atoms, nested), re.DOTALL)


# Matches text that contains no end of a statement and needs no further checks, for each value of
# standard_conforming_strings.
_PLAIN_TEXT = {
    True: _plain_text_pattern(rb"[eE]", rb"'[^']*+'"),
    False: _plain_text_pattern(rb"(?:[eEbBxX]|[uU]&)"),
}
_ESCAPED = {True: re.compile(rb"[eE](?=')"), False: re.compile(rb"[eE]?(?=')")}
_TOKEN = re.compile(
    rb"(?:[bBxX]|[uU]&)?'[^']*+'|\"[^\"]*+\"|" + COMMENT + rb"|(?!(?:[bBeExX]|[uU]&?)(?:'|\Z)|[uU]&')" + NAME
)
_NAME = re.compile(NAME)
_QUOTED = re.compile(rb"(?:[eEbBxX]|[uU]&)?'|\"|--|/(?=\*)|\$(?=[A-Za-z_\x80-\xff$])")
_BEFORE = re.compile(rb"[A-Za-z0-9_.$\x80-\xff]*+\Z")
_COLONS = re.compile(rb"(?<!:)(?:::)*+:\Z")  # a pair of colons is a cast
_MAX_LOOKBEHIND = 256
_NORMALIZED = {b"'": "'", b'"': '"', b"$": "'", b"-": "", b"/": ""}


def plain_text_end(text: bytes, at: int, *, standard_strings: bool) -> int:
    """Skip SQL that has no statement end and needs no further checks, and return the offset reached.

    `at` must be a token boundary. If the result is the end of `text`, the last token may be incomplete.
    Rescan it from `last_token_start`.
    """
    found = _PLAIN_TEXT[standard_strings].match(text, at)
    return found.end() if found else at


def last_token_start(text: bytes, at: int, end: int) -> int:
    """Return the offset of the last SQL token before `end` if more input could extend it, else `end`."""
    return at + len(text[at:end].rstrip(CONTINUATION_BYTES))


def token_end(text: bytes, at: int, *, standard_strings: bool) -> int:
    """Return the end of the string, identifier or comment at `at`, or -1 if it is incomplete.

    A "$" that starts no dollar quote is a token of one byte.
    """
    first = text[at : at + 1]
    if first == b"$":
        return _dollar_end(text, at)
    if first == b"/":
        return _block_end(text, at)
    if escaped := _ESCAPED[standard_strings].match(text, at):
        return _escaped_end(text, escaped.end())
    token = _TOKEN.match(text, at)
    return token.end() if token else -1


def _dollar_end(text: bytes, at: int) -> int:
    opened = _DOLLAR.match(text, at)
    if not opened:
        return -1 if _PARTIAL_DOLLAR.match(text, at) else at + 1
    closed = text.find(opened.group(), opened.end())
    return closed + len(opened.group()) if closed >= 0 else -1


def _block_end(text: bytes, at: int) -> int:
    depth = 0
    for found in _BLOCK.finditer(text, at):
        depth += 1 if found.group() == b"/*" else -1
        if depth == 0:
            return found.end()
    return -1


def _escaped_end(text: bytes, at: int) -> int:
    body = _BODY.match(text, at)
    while body and (continued := _CONTINUED.match(text, body.end())):
        body = _BODY.match(text, continued.end())
    if not body:
        return -1
    after = _AFTER.match(text, body.end())
    return len(text) if after and after.end() == len(text) else body.end()


def describe_ambiguity(text: bytes, at: int, end: int, *, standard_strings: bool) -> str:
    """Return why the server and psql versions could parse an SQL token differently, or "".

    The token runs from `at` to `end`. This applies only to tokens at which `plain_text_end` stopped.
    """
    if _NAME.match(text, at) and _ends_with_number(text[max(0, at - _MAX_LOOKBEHIND) : at]):
        return "a number is directly followed by a name. Put a space between them."
    if _NAME.match(text, at) and _COLONS.search(text[max(0, at - _MAX_LOOKBEHIND) : at]):
        return (
            "a name after a colon can be read as a psql variable or as the start of a string. Put a space "
            "between them."
        )
    escaped = _ESCAPED[True].match(text, at) if standard_strings else None
    body = _BODY.match(text, escaped.end(), end) if escaped else None
    after = text[body.end() : end] if body else b""
    if b"\n" in after and b"\\" in after:
        return "an escape string (E'…') continues with backslashes on another line. Write it as one string."
    return ""


def _ends_with_number(before: bytes) -> bool:
    """Return whether the text ends with a number or a positional parameter."""
    found = _BEFORE.search(before)
    return any(
        part[:1].isdigit() or part[:1] == b"$" for part in (found.group() if found else b"").split(b".")
    )


class Word(NamedTuple):
    """A token other than white space or a comment.

    `key` is its normalized form: an identifier in upper case, `"` for a quoted identifier, `'` for a string,
    or otherwise the character itself.
    """

    key: str
    start: int
    end: int


def statement_words(item: Statement) -> Iterator[Word]:
    """Yield the tokens of a script's statement as the server reads them under the statement's settings."""
    text = mask_multibyte(item.text, item.encoding) if needs_masking(item.encoding) else item.text
    return iter_words(text, standard_strings=item.standard_strings)


def iter_words(text: bytes, *, standard_strings: bool = True) -> Iterator[Word]:
    """Yield the tokens of a complete statement, stopping at the first malformed one."""
    at = 0
    while at < len(text):
        blank = BLANK.match(text, at)
        at = blank.end() if blank else at
        word = _read_word(text, at, standard_strings)
        if word is None:
            return
        if word.key:
            yield word
        at = word.end


def _read_word(text: bytes, at: int, standard_strings: bool) -> Word | None:
    if token := _QUOTED.match(text, at):
        end = token_end(text, at, standard_strings=standard_strings)
        quote = token.group()[-1:]
        while end > at and quote in (b'"', b"'") and text[end : end + 1] == quote:  # a doubled quote
            end = token_end(text, end, standard_strings=standard_strings)
        return Word(_NORMALIZED[quote], at, end) if end > at else None
    if name := _NAME.match(text, at):
        return Word(name.group().decode("utf-8", "replace").upper(), at, name.end())
    return Word(text[at : at + 1].decode("latin-1"), at, at + 1) if at < len(text) else None
