"""Decide which sequences a repair advances: those that would hand out a value that it brings back."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from psycopg import DataError, sql

from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables.catalog import quoted, same_text, seeing_all_rows
from jobs.repair.engine.tables.errors import NAME_ERRORS
from jobs.repair.engine.tables.key_columns import SequenceColumn, identifies_rows, sequence_columns_by_table
from jobs.target.tables import sequences
from jobs.target.tables.batches import run_together
from jobs.target.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_FIRST_GAP = 10
MAX_AVERAGE_GAP = 1000
MAX_NUMBERS_TRIED = 100_000


class _Written(NamedTuple):
    """A column to which a repair may write values. `first` is the next number of its sequence."""

    staged: Staged
    column: SequenceColumn
    first: int


def positions_to_reach(
    session: Session,
    tables: Sequence[Staged],
    positions: Sequence[SequencePosition],
    issued: Sequence[SequencePosition],
    restarted: Collection[RelationKey] = (),
) -> list[SequencePosition]:
    """Return the positions to which sequences must advance for the planned rows, given the source's.

    The sequences that the mistake itself has `restarted` always advance. Any other may have been restarted on
    purpose, as invoice numbers are every year. Keys above a sequence's position in `issued` are manual ones.
    """
    limits = {position.key: position.last_issued for position in issued}
    behind = {one.key: one for one in sequences.behind(session, positions)}
    needed = {key: position for key, position in behind.items() if key in restarted}
    written = _written_columns(session, tables)
    # One round trip rules out the usual case, in which each sequence is past all returning values.
    candidates = run_together(session, map(_candidate_query, written))
    for one, candidate in zip(written, candidates, strict=True):
        if not candidate.rowcount:
            continue
        key = one.column.sequence
        position = _position_for(session, one, behind.get(key), limits.get(key))
        if position and (key not in needed or position.value > needed[key].value):
            needed[key] = position
    return list(needed.values())


def _written_columns(session: Session, tables: Sequence[Staged]) -> list[_Written]:
    """Return the columns that the repair may write, and that a readable sequence fills."""
    by_table = sequence_columns_by_table(session, [staged.live.table.oid for staged in tables])
    columns = []
    for staged in tables:
        for column in by_table[staged.live.table.oid]:
            if column.name in staged.names and (staged.has_inserts or column.name in staged.changed):
                columns.append((staged, column))
    wanted = [SequencePosition(column.sequence, 0, is_called=False) for _, column in columns]
    current = {position.key: position for position in sequences.current_positions(session, wanted)}
    written = []
    for staged, column in columns:
        if now := current.get(column.sequence):
            first = now.value + (column.increment if now.is_called else 0)
            written.append(_Written(staged, column, first))
    return written


def _candidate_query(written: _Written) -> str:
    """Return a query that finds a row unless the sequence is known to be past all returning values."""
    staged, column, first = written
    rows = _returning_rows(staged, column.name)
    if column.is_plain:
        operator = ">=" if column.increment > 0 else "<="
        rows += f" AND {quote_identifier(column.name)} {operator} {first}"
    return f"SELECT 1 FROM ({rows}) r LIMIT 1"


def advancing_statement(session: Session, position: SequencePosition) -> str:
    """Return SQL for a user that advances a sequence, and does nothing once that has passed the position."""
    name = quoted(position.key)
    ((increment,),) = session.execute(sequences.INCREMENT, position.key)
    is_behind = f"last_value {'<=' if increment > 0 else '>='} {position.value}"
    return f"SELECT setval({sql.quote(name)}, {position.value}) FROM {name} WHERE {is_behind};"


def is_advanced_by(statement: str, sequence: RelationKey) -> bool:
    """Return whether a result of `advancing_statement` is for this sequence."""
    return sql.quote(quoted(sequence)) in statement


def _position_for(
    session: Session, written: _Written, source: SequencePosition | None, limit: int | None
) -> SequencePosition | None:
    """Return the position that one column needs, if any. `source` is given if the sequence is behind it."""
    staged, column, first = written
    returning = _returning_rows(staged, column.name)
    if not (column.is_plain or column.is_formula):
        return source  # The values cannot be compared with the sequence, so any counts.
    if column.is_formula:
        highest = _highest_in_formula(session, written, source, limit)
        if highest is None:
            return None
        if source and source.value >= highest:
            return source
        is_next = f"{column.number('l')} = {highest + column.increment}"
        return source if _lowest_other(session, written, is_next) else _after(column, highest)
    if column.increment > 0 and identifies_rows(session, staged.live, column.name):
        return _position_for_id(session, written, source, limit)
    if source is None:
        return None
    is_ahead = f"{quote_identifier(column.name)} BETWEEN SYMMETRIC {first} AND {source.value}"
    if not has_rows(session, f"({returning} AND {is_ahead}) r"):
        return None
    if not staged.live.key or staged.missing or identifies_rows(session, staged.live, column.name):
        return source
    # The numbers are meant to repeat if other rows are ahead too, as with the key (year, number).
    return source if _lowest_other(session, written, is_ahead) is None else None


def _position_for_id(
    session: Session, written: _Written, source: SequencePosition | None, limit: int | None
) -> SequencePosition | None:
    """Return a position past the returning IDs that the sequence had issued, and short of manual ones.

    The evidence only gives a range for how far it had come. In that range, it stops before the longest gap.
    If there is none, it goes on to the next gap, because every insert up to there would fail.
    """
    staged, column, first = written
    name = quote_identifier(column.name)
    returning = f"SELECT {name}::numeric FROM ({_returning_rows(staged, column.name)}) r WHERE {name}"

    def has_returning(low: int, high: int) -> bool:
        return has_rows(session, f"({returning} BETWEEN {low} AND {high}) r")

    reached = source.last_issued if source else first - 1
    # Keys that directly follow the sequence suggest that it had been set back even before the source.
    if limit is None or (limit <= reached and has_returning(reached + 1, reached + MAX_FIRST_GAP)):
        lowest = reached - column.margin
        highest = _last_nearby_key(session, written, reached)
    else:
        highest = max(limit, reached)
        lowest = highest - column.margin
    if not has_returning(first, highest):
        return None
    lowest = max(lowest, first - 1)
    in_sight = f"BETWEEN {lowest} AND {highest + MAX_AVERAGE_GAP * column.increment}"
    query = f"""
        SELECT number, free FROM (
            SELECT number, COALESCE(lead(number) OVER (ORDER BY number), {column.maximum}) - number
            FROM (SELECT {lowest} UNION {returning} {in_sight}
                UNION SELECT {name} FROM {staged.live.source} l WHERE {name} {in_sight}) AS keys (number)
        ) AS gaps (number, free)
        ORDER BY free <= {column.increment}, greatest(number, {highest}),
            free DESC, number < {first} DESC, number DESC LIMIT 1"""
    with seeing_all_rows(session, [staged.live.table]):
        ((best, free),) = session.execute(query.encode())
    if source and best < reached < best + free - column.margin:  # No key is near the source's position.
        return source
    return _after(column, best) if best >= first else None


def _last_nearby_key(session: Session, written: _Written, reached: int) -> int:
    """Return the highest returning key that the sequence may have issued after `reached`, or else that.

    A key far from all others is a placeholder, and another live row there starts a range of manual keys.
    """
    staged, column, _ = written
    name = quote_identifier(column.name)
    end = _lowest_other(session, written, f"{name} > {reached}") or column.maximum
    ((highest,),) = session.execute(f"""
        SELECT max(number) FROM (
            SELECT {name}, row_number() OVER (ORDER BY {name}) FROM ({_returning_rows(staged, column.name)}) r
            WHERE {name} > {reached} AND {name} < {end}
        ) AS keys (number, place)
        WHERE number <= {reached} + {MAX_AVERAGE_GAP * column.increment} * place""")
    return reached if highest is None else int(highest)


def _after(column: SequenceColumn, number: int) -> SequencePosition:
    return SequencePosition(column.sequence, int(number), is_called=True)


def _returning_rows(staged: Staged, name: str) -> str:
    """Return a query for the planned rows that write a value to this column."""
    is_written = "pgbr_action = 'insert'"
    if name in staged.changed:
        is_written += f""" OR pgbr_action = 'update'
            AND pgbr_n IN (SELECT pgbr_n FROM {staged.pairs} WHERE NOT {same_text("o", "n", [name])})"""
    return f"SELECT * FROM {staged.plan} WHERE pgbr_conflict IS NULL AND ({is_written})"


def _highest_in_formula(
    session: Session, written: _Written, source: SequencePosition | None, limit: int | None
) -> int | None:
    """Return the highest number up to `limit` with which the sequence would give a returning value again.

    The default is a formula such as 'INV-' || nextval(...). It is tried with the numbers in the values, and
    with the last ones before the source's position.
    """
    staged, column, first = written
    returning = _returning_rows(staged, column.name)
    last = source.value if source else first
    value = f"r.{quote_identifier(column.name)}::text"
    formula = column.formula("pgbr_number")
    following = column.formula("pgbr_number + 1")
    before_source = f"""
        SELECT max(pgbr_number)
        FROM generate_series({max(first, last - MAX_NUMBERS_TRIED)}, {last}) pgbr_number
        WHERE {formula} IN (SELECT {value} FROM ({returning}) r)"""
    # lpad() cuts a number that is too long, such as one that starts with the year, so it can match by chance.
    in_values = f"""
        SELECT max(pgbr_number) FROM (SELECT {column.number("r")}, {value} FROM ({returning}) r)
            AS tried (pgbr_number, value)
        WHERE pgbr_number BETWEEN {first} AND {column.maximum // 2 if limit is None else limit}
        AND {formula} = value AND {following} <> value"""
    ignored: tuple[type[Exception], ...] = (DataError,)  # The formula need not accept every number.
    if source is None and not has_rows(session, f"({returning}) r WHERE {column.number('r')} >= {first}"):
        ignored += NAME_ERRORS  # Nothing suggests that the sequence is behind, so no function has to work.
    numbers = []
    for query in (before_source, in_values):
        with suppress(*ignored), session.transaction():
            numbers += [int(number) for (number,) in session.execute(query) if number is not None]
    return max(numbers, default=None)


def _lowest_other(session: Session, written: _Written, condition: str) -> int | None:
    """Return the lowest number among the live rows l that meet a condition and are not in the plan."""
    staged, column, _ = written
    live = staged.live
    query = f"""SELECT {column.number("l")} FROM {live.source} l WHERE {condition}
        AND NOT EXISTS (SELECT FROM {staged.plan} p WHERE {live.same_key("l", "p")}) ORDER BY 1 LIMIT 1"""
    with seeing_all_rows(session, [live.table]):
        found = session.execute(query.encode()).fetchone()
    return None if found is None else int(found[0])
