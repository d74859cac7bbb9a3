"""Tell the keys that a sequence had issued from manual ones, such as those of an import.

A manual key must not move its sequence when its row returns. And once the sequence reaches such a key, it can
give it to another row, although nothing set the sequence back.

A dump has a sequence's exact position. The WAL has one that is up to `SequenceColumn.margin` ahead, or too
low if an open transaction has called setval(). `starts` is None for a dump, and otherwise has what the WAL
shows of the sequence's present file.
"""

from __future__ import annotations

from collections.abc import Sequence

from psycopg import errors

from jobs.repair.engine.tables.catalog import Description
from jobs.repair.engine.tables.key_columns import SequenceColumn
from jobs.repair.keys.old_keys import OldKeys
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.wal.sequences import LOGGED_AHEAD, Start
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and the only values are numbers


def highest_issued(key: SequenceColumn, source: int | None, starts: Sequence[Start]) -> int | None:
    """Return the highest number that the sequence is known to have passed, or None if it may be any."""
    was_altered = key.filenode != key.oid
    # An unused sequence may have been restarted. In the WAL, a renamed one looks unused too.
    if not source and (was_altered or any(start.next_commit_at for start in starts)):
        return None
    positions = [source or 0]
    for start in starts:
        may_be_restart = was_altered and not start.is_called  # Unlike setval(), that waits for its commit.
        if start.highest_before is not None:
            positions.append(start.highest_before)
        elif start.was_open and not may_be_restart:
            return None
    return max(positions)


def overtaken_after(
    session: Session,
    live: Description,
    key: SequenceColumn,
    old: OldKeys,
    *,
    source: int | None,
    now: int,
    starts: Sequence[Start] | None,
) -> int | None:
    """Return a position after which keys are in doubt, if the sequence has since reached one of an old row.

    `source` and `now` are the last numbers that it had issued.
    """
    lowest, highest = _position_in_source(key, source, now, starts)
    reached = old.numbers_of(live.table.oid, key, range(lowest + key.increment, now + 1, key.increment))
    if not reached or not _shows_its_number(session, key, now):
        return None
    if max(reached) > highest:
        return lowest
    # The WAL leaves open when these numbers were issued. Nearly always, they are just recent keys.
    if starts and _skipped_numbers(key, starts[0]):
        return lowest
    if key.is_plain and key.name == live.key[0]:  # Otherwise no index finds them.
        deleted = old.deleted_among(live.table.oid, key, reached)
        return lowest if _has_suspect_row(session, live, key, deleted) else None
    return None


def _shows_its_number(session: Session, key: SequenceColumn, number: int) -> bool:
    """Return whether a key has its sequence's number, as INV-42 does, unlike a hash. In doubt, it has."""
    if not key.is_formula:
        return True
    value = f"SELECT {key.formula(str(number))} AS {quote_identifier(key.name)}"
    query = f"SELECT FROM ({value}) v WHERE {key.number('v')} = {number}"
    try:
        with session.transaction():
            return bool(session.execute(query.encode()).rowcount)
    except (errors.DataError, errors.ProgrammingError, errors.InternalError):
        return True


def _skipped_numbers(key: SequenceColumn, start: Start) -> bool:
    """Return whether the sequence was set ahead, as people do once it has run into imported keys."""
    if not start.is_called or start.following is None:  # An unused sequence has run into nothing.
        return False
    return start.following > start.value + key.margin


def _has_suspect_row(session: Session, live: Description, key: SequenceColumn, deleted: set[int]) -> bool:
    """Return whether a `deleted` key is in use again, or the sequence is about to run into other rows."""
    # The statement reads the sequence after it has taken its snapshot, so no new row seems to be ahead.
    position = f"(SELECT last_value FROM {'.'.join(map(quote_identifier, key.sequence))})"
    number = key.number("l")
    query = f"""
        SELECT FROM {live.source} l WHERE {number} = ANY (ARRAY{sorted(deleted)}::bigint[]) UNION ALL
        SELECT FROM {live.source} l WHERE {number} = ANY (ARRAY(
            SELECT {position} + step * {key.increment} FROM generate_series(1, {LOGGED_AHEAD}) step))
        LIMIT 1"""
    try:
        with session.transaction():
            return bool(session.execute(query.encode()).rowcount)
    except errors.InsufficientPrivilege:  # Row security causes this too.
        return False


def _position_in_source(
    key: SequenceColumn, source: int | None, now: int, starts: Sequence[Start] | None
) -> tuple[int, int]:
    """Return the lowest and highest position that the sequence may have had, or `now` without evidence."""
    lowest = highest = now
    if source is not None:
        highest = source
        lowest = source if starts is None else source - key.margin
    if not starts:
        return lowest, highest
    # The first nextval() that is logged after the source shows from where the sequence went on.
    first = starts[0]
    if first.next_commit_at is None:
        if first.following is not None and first.following > first.value:
            highest = min(highest, first.following - key.margin)
    elif first.is_called:
        lowest = min(lowest, first.value - key.margin)
        if not _may_have_been_set(key, first, now):
            highest = min(highest, first.value - key.margin)
    return min(lowest, highest), highest


def _may_have_been_set(key: SequenceColumn, start: Start, now: int) -> bool:
    """Return whether the sequence went on from exactly this value, as after setval() or ALTER SEQUENCE."""
    if start.following is None:
        return now == start.value
    return start.following in (start.value, start.value + key.margin)
