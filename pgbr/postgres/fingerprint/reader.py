"""Reading of a database's fingerprint in the session's snapshot, with settings that make it reproducible."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import psycopg

from pgbr.postgres.client.connection.session import (
    Session,
    allow_any_names,
    decode_name,
    name_bytes,
    read_only_transaction,
)
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.client.quoted_values import public_reason
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.selected_objects import PATTERN_FIELDS, Condition
from pgbr.postgres.dumpfiles.archive.inputs import never_stop
from pgbr.postgres.fingerprint import row_hashes
from pgbr.postgres.fingerprint.batch import OUT_OF_TIME, RowQuery, run_queries
from pgbr.postgres.fingerprint.definitions import ABSENT_KINDS, definitions_query, large_objects_query
from pgbr.postgres.fingerprint.model import (
    LARGE_OBJECT,
    LEVELS,
    ROWS,
    SEQUENCE,
    UNREAD,
    Fingerprint,
    Listing,
    SequencePosition,
    SequencePositions,
    build_listing,
    format_hash,
    format_range,
)
from pgbr.util.text import first_of

# As in pg_dump, the last setting prevents reading a view that has been swapped in for a table. Older minor
# releases do not have it.
SETTINGS = """
    SET LOCAL statement_timeout = 0;
    SET LOCAL row_security = off;
    SET LOCAL datestyle = ISO;
    SET LOCAL intervalstyle = postgres;
    SET LOCAL timezone = 'UTC';
    SET LOCAL extra_float_digits = 3;
    SET LOCAL bytea_output = hex;
    SET LOCAL lc_monetary = 'C';
    SET LOCAL quote_all_identifiers = off;
    SET LOCAL max_parallel_workers_per_gather = 0;
    SELECT set_config('restrict_nonsystem_relation_kind', 'view, foreign-table', true)
        WHERE current_setting('restrict_nonsystem_relation_kind', true) IS NOT NULL
"""

SERVER_QUERY = f"""
    SELECT current_setting('server_version_num')::int / 10000, current_setting('server_encoding'),
        {name_bytes("pg_get_userbyid(10)")},
        COALESCE((SELECT {name_bytes("pg_get_userbyid(nspowner)")} FROM pg_namespace
            WHERE nspname = 'public'), '')"""  # noqa: S608
IN_RECOVERY = "SELECT pg_is_in_recovery()"
MAX_UNREAD_MESSAGES = 20

StopCheck = Callable[[], bool]
UnreadReasons = dict[str, str]  # maps each unread object to the reason


@contextmanager
def fingerprint_transaction(conn: Session) -> Iterator[None]:
    """Open a read-only transaction in which equal rows have the same text form on every server.

    There is no statement timeout, so the caller is responsible for cancelling it. Raise `QueryFailed` on a
    database error.
    """
    try:
        with read_only_transaction(conn, setup=SETTINGS):
            allow_any_names(conn)
            yield
    except UnicodeError:
        raise QueryFailed(
            f'Database "{conn.info.dbname}" has the encoding SQL_ASCII, so patterns can contain only ASCII '
            "characters."
        ) from None


def read_fingerprint(
    conn: Session,
    flags: DumpFlags,
    level: str,
    *,
    stop: StopCheck = never_stop,
    sequences: list[RowQuery] | None = None,
) -> Fingerprint:
    """Return the fingerprint of what a dump with `flags` would contain in this transaction's snapshot.

    `level` is one of `LEVELS`. Objects that cannot be read, or are not reached before `stop()` returns
    true, are listed in the result's `unread`. To interrupt the table that is being read, also cancel the
    session's statement. `sequences` saves a query if the caller has the result of `list_sequences`. Raise
    `QueryFailed` on a database error.
    """
    if level not in LEVELS:
        raise ValueError(f"level is one of {', '.join(LEVELS)}, not {level!r}")
    unread: UnreadReasons = {}
    roots: dict[str, str] = {}
    with fingerprint_transaction(conn):
        major, encoding, *roles = conn.execute(SERVER_QUERY).fetchone() or (0, "")
        absent = {decode_name(kind) for (kind,) in conn.execute(ABSENT_KINDS)}
        kinds = _read_listings(conn, *definitions_query(flags, absent))
        if flags.dumps_rows():
            flags = _effective_flags(conn, flags)
            if sequences is None:
                sequences = row_hashes.sequence_queries(conn, flags)
            positions = _read_positions(conn, sequences, unread)
            kinds[SEQUENCE] = build_listing({name: format_range(at, at) for name, at in positions.items()})
            tables = row_hashes.table_queries(conn, flags, level)
            if len({table.name for table in tables}) < len(tables):  # Partitions share their root's name.
                roots = build_listing(row_hashes.partition_roots(conn, flags)).named
            kinds[ROWS] = _read_rows(conn, tables, level, stop, unread)
        if flags.dumps_large_objects():
            kinds[LARGE_OBJECT] = _read_large_objects(conn, level, stop, unread)
    bootstrap_role, public_owner = map(decode_name, roles)
    gaps = _format_unread(unread)
    return Fingerprint(level, major, decode_name(encoding), kinds, gaps, bootstrap_role, public_owner, roots)


def list_sequences(conn: Session, flags: DumpFlags) -> list[RowQuery]:
    """Return a query for each dumped sequence, for use in the same snapshot, or raise `QueryFailed`."""
    if not flags.dumps_rows():
        return []
    with fingerprint_transaction(conn):
        return row_hashes.sequence_queries(conn, _effective_flags(conn, flags))


def read_sequences(conn: Session, sequences: list[RowQuery]) -> SequencePositions:
    """Return the current position of each sequence from `list_sequences`, or raise `QueryFailed`.

    Sequences ignore snapshots, so a dump contains the value that each had when pg_dump reached it.
    """
    if not sequences:
        return {}
    with fingerprint_transaction(conn):
        return _read_positions(conn, sequences, {})


def flags_for_copy(flags: DumpFlags) -> DumpFlags:
    """Return the flags for fingerprinting a restored copy of a dump that was made with `flags`.

    Patterns are removed. The copy contains nothing else, and they could match different tables there.
    """
    everything: dict[str, Any] = dict.fromkeys(PATTERN_FIELDS, ())
    return replace(flags, large_objects=flags.dumps_large_objects(), **everything)


def _effective_flags(conn: Session, flags: DumpFlags) -> DumpFlags:
    """Return the dump options, changed to omit the rows of unlogged tables if the server is a standby.

    A standby lacks those rows, and pg_dump omits them too.
    """
    (in_recovery,) = conn.execute(IN_RECOVERY).fetchone() or (False,)
    return replace(flags, no_unlogged_table_data=True) if in_recovery else flags


def _read_listings(conn: Session, kinds: list[str], query: Condition) -> dict[str, Listing]:
    if not kinds:
        return {}
    found: dict[str, dict[Any, tuple[int, int]]] = {kind: {} for kind in kinds}
    for index, name, count, total in conn.execute(*query).fetchall():
        found[kinds[index]][name] = count, int(total)
    return {kind: _as_listing(entries) for kind, entries in found.items()}


def _list_large_objects(conn: Session, *, content: bool) -> Listing:
    return _read_listings(conn, [LARGE_OBJECT], large_objects_query(content=content))[LARGE_OBJECT]


def _as_listing(found: dict[Any, tuple[int, int]]) -> Listing:
    others, total = found.pop(None, (0, 0))
    named = {decode_name(name): format_hash(number)[8:] for name, (_, number) in found.items()}
    return Listing(dict(sorted(named.items())), others, format_hash(total) if others else "")


def _read_large_objects(conn: Session, level: str, stop: StopCheck, unread: UnreadReasons) -> Listing:
    """List large objects, by OID alone if their content is not wanted or cannot be read."""
    if level == "full" and not stop():
        try:
            with conn.transaction():
                return _list_large_objects(conn, content=True)
        except psycopg.Error as error:
            if conn.closed:
                raise
            unread["the content of large objects"] = public_reason(error)
    elif level == "full":
        unread["the content of large objects"] = OUT_OF_TIME
    found = _list_large_objects(conn, content=False)
    return Listing(dict.fromkeys(found.named, ""), found.others)


def _read_positions(conn: Session, sequences: list[RowQuery], unread: UnreadReasons) -> SequencePositions:
    found: SequencePositions = {}
    for name, row in run_queries(conn, sequences, never_stop):
        if isinstance(row, str):
            unread[f"sequence {name}"], found[name] = row, None
        else:
            found[name] = SequencePosition(*map(int, row))
    return found


def _read_rows(
    conn: Session, tables: list[RowQuery], level: str, stop: StopCheck, unread: UnreadReasons
) -> Listing:
    """Count and hash the rows of each table, adding up its partitions in any order."""
    counts: dict[str, int] = {}
    hashes: dict[str, int] = {}
    missing = set()
    for name, row in run_queries(conn, tables, stop):
        if isinstance(row, str):
            unread[f"table {name}"] = row
            missing.add(name)
        else:
            count, *hashed = (int(value or 0) for value in row)
            counts[name] = counts.get(name, 0) + count
            hashes[name] = hashes.get(name, 0) + sum(hashed)
    found = {
        name: str(count) if level == "counts" else f"{count} {format_hash(hashes[name])}"
        for name, count in counts.items()
    }
    return build_listing(found | dict.fromkeys(missing, UNREAD))


def _format_unread(unread: UnreadReasons) -> tuple[str, ...]:
    """Return a sentence for each object that could not be fingerprinted, with the reason.

    The number of sentences is limited, since there can be thousands of such objects.
    """
    sentences = [f"{name} was not read: {reason}" for name, reason in unread.items()]
    return tuple(first_of(sentences, MAX_UNREAD_MESSAGES, "and {} more were not read"))
