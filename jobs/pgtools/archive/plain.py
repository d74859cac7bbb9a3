"""Recognition of a plain SQL dump, and of the pg_dump and server versions in its header."""

from __future__ import annotations

import re

# Matches comments and white space before the first statement. Possessive quantifiers prevent backtracking.
# Before Python 3.11.5, a possessive group keeps what its last, failed iteration consumed, unless it ends with
# (?!).
BLANK = re.compile(rb"(?:\s++|--[^\n]*+(?:\n|\Z)|/\*(?:[^*]++|\*(?!/)|(?!))*+\*/|(?!))++")
FIRST_WORDS = frozenset(
    b"""abort alter analyze begin call comment copy create delete do drop explain grant import insert lock
    merge reassign refresh reindex release reset revoke rollback savepoint security select set show start
    table truncate update vacuum values with""".split()
)
WORD = re.compile(rb"[A-Za-z]+")
SERVER = re.compile(rb"^-- Dumped from database version ([0-9][^\r\n]{0,200})", re.M)
CLIENT = re.compile(rb"^-- Dumped by pg_dump version ([0-9][^\r\n]{0,200})", re.M)


def looks_like_sql(text: bytes) -> bool:
    """Return whether the text starts with an SQL statement or psql command, or is only comments.

    Leading comments are skipped.
    """
    blank = BLANK.match(text)
    rest = text[blank.end() :] if blank else text
    word = WORD.match(rest)
    if word:
        return word[0].lower() in FIRST_WORDS
    return rest.startswith((b"\\", b"(", b";")) or (not rest and bool(blank))


def parse_versions(head: bytes) -> tuple[str, str]:
    """Return the pg_dump and server versions from the header of a plain SQL dump.

    An example is ("17.6", "16.4 (Debian 16.4-1)"). A version that the header does not state is "".
    """
    client, server = CLIENT.search(head), SERVER.search(head)
    return _decode_match(client), _decode_match(server)


def _decode_match(match: re.Match[bytes] | None) -> str:
    return match[1].decode("utf-8", "backslashreplace").strip() if match else ""
