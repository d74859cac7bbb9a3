"""Reading a fingerprint in a transaction that shares the dump's snapshot."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import psycopg

from ..asking import Session
from ..flags import DumpFlags
from ..selection import Condition
from . import rows
from .asked import NO_TIME, answers
from .definitions import large_objects, queries
from .settings import comparable
from .shape import (
    LARGE_OBJECT,
    LEVELS,
    ROWS,
    SEQUENCE,
    UNREAD,
    Fingerprint,
    Listing,
    Position,
    Positions,
    hexadecimal,
    listing,
    way,
)

ABOUT = "SELECT current_setting('server_version_num')::int / 10000, current_setting('server_encoding')"
IN_RECOVERY = "SELECT pg_is_in_recovery()"
PATTERNS = (
    "schemas", "tables", "extensions",
    "exclude_schemas", "exclude_tables", "exclude_table_data", "exclude_extensions",
)  # fmt: skip
MOST_UNREAD = 20

Enough = Callable[[], bool]
Unread = dict[str, str]  # maps each unread object to the reason


def never() -> bool:
    return False


def read(conn: Session, flags: DumpFlags, level: str, *, enough: Enough = never) -> Fingerprint:
    """Return the fingerprint of what a dump with `flags` would contain in this transaction's snapshot.

    `level` is one of `LEVELS`. Objects that cannot be read, or are not reached before `enough()` returns
    true, are listed in the result's `unread`. To interrupt the table that is being read, also cancel the
    session's statement. Raise `QueryFailed` on a database error.
    """
    if level not in LEVELS:
        raise ValueError(f"level is one of {', '.join(LEVELS)}, not {level!r}")
    unread: Unread = {}
    with comparable(conn):
        major, encoding = conn.execute(ABOUT).fetchone() or (0, "")
        kinds = {kind: _listing(conn, query) for kind, query in queries(flags).items()}
        if flags.dumps_rows():
            flags = _as_dumped(conn, flags)
            positions = _positions(conn, flags, unread)
            kinds[SEQUENCE] = listing({name: way(at, at) for name, at in positions.items()})
            kinds[ROWS] = _rows(conn, flags, level, enough, unread)
        if flags.dumps_large_objects():
            kinds[LARGE_OBJECT] = _large_objects(conn, level, enough, unread)
    return Fingerprint(level, major, rows.shown(encoding), kinds, _in_words(unread))


def sequences(conn: Session, flags: DumpFlags) -> Positions:
    """Return the current position of each dumped sequence, or raise `QueryFailed`.

    Sequences ignore snapshots, so a dump contains the value that each had when pg_dump reached it.
    """
    if not flags.dumps_rows():
        return {}
    with comparable(conn):
        return _positions(conn, _as_dumped(conn, flags), {})


def of_copy(flags: DumpFlags) -> DumpFlags:
    """Return the flags for fingerprinting a restored copy of a dump that was made with `flags`.

    Patterns are removed. The copy contains nothing else, and they could match different tables there.
    """
    everything: dict[str, Any] = dict.fromkeys(PATTERNS, ())
    return replace(flags, large_objects=flags.dumps_large_objects(), **everything)


def _as_dumped(conn: Session, flags: DumpFlags) -> DumpFlags:
    """Exclude the rows of unlogged tables on a standby, which lacks them, as pg_dump does."""
    (in_recovery,) = conn.execute(IN_RECOVERY).fetchone() or (False,)
    return replace(flags, no_unlogged_table_data=True) if in_recovery else flags


def _listing(conn: Session, query: Condition) -> Listing:
    found = {name: (count, int(total)) for name, count, total in conn.execute(*query)}
    others, total = found.pop(None, (0, 0))
    named = {rows.shown(name): hexadecimal(number)[8:] for name, (_, number) in found.items()}
    return Listing(dict(sorted(named.items())), others, hexadecimal(total) if others else "")


def _large_objects(conn: Session, level: str, enough: Enough, unread: Unread) -> Listing:
    """List large objects, by OID alone if their content is not wanted or cannot be read."""
    if level == "full" and not enough():
        try:
            with conn.transaction():
                return _listing(conn, large_objects(content=True))
        except psycopg.Error as error:
            if conn.closed:
                raise
            unread["the content of large objects"] = error.diag.message_primary or str(error)
    elif level == "full":
        unread["the content of large objects"] = NO_TIME
    found = _listing(conn, large_objects(content=False))
    return Listing(dict.fromkeys(found.named, ""), found.others)


def _positions(conn: Session, flags: DumpFlags, unread: Unread) -> Positions:
    found: Positions = {}
    for name, answer in answers(conn, rows.sequences(conn, flags), never):
        if isinstance(answer, str):
            unread[f"sequence {name}"], found[name] = answer, None
        else:
            found[name] = Position(*map(int, answer))
    return found


def _rows(conn: Session, flags: DumpFlags, level: str, enough: Enough, unread: Unread) -> Listing:
    """Count and hash the rows of each table, adding up its partitions in any order."""
    counts: dict[str, int] = {}
    hashes: dict[str, int] = {}
    missing = set()
    for name, answer in answers(conn, rows.tables(conn, flags, level), enough):
        if isinstance(answer, str):
            unread[f"table {name}"] = answer
            missing.add(name)
        else:
            count, *hashed = (int(value or 0) for value in answer)
            counts[name] = counts.get(name, 0) + count
            hashes[name] = hashes.get(name, 0) + sum(hashed)
    found = {
        name: str(count) if level == "counts" else f"{count} {hexadecimal(hashes[name])}"
        for name, count in counts.items()
    }
    return listing(found | dict.fromkeys(missing, UNREAD))


def _in_words(unread: Unread) -> tuple[str, ...]:
    """Return a sentence for each unread object, up to a limit, since there can be thousands."""
    sentences = [f"{what} was not read: {why}" for what, why in unread.items()]
    more = len(sentences) - MOST_UNREAD
    return (*sentences[:MOST_UNREAD], *([f"and {more} more were not read"] if more > 0 else []))
