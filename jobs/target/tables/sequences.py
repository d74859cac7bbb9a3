"""Advance the sequences of restored tables. A sequence never moves backwards."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

from psycopg import sql

from jobs.target.tables.batches import run_together
from jobs.target.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

SETVAL = re.compile(r"', (-?[0-9]{1,19}), (true|false)\);\s*\Z")
INCREMENT = """
SELECT s.seqincrement FROM pg_sequence s
JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = %s AND c.relname = %s AND has_sequence_privilege(s.seqrelid, 'SELECT')
"""
DIRECTIONS = """
SELECT n.nspname::text, c.relname::text, sign(s.seqincrement)::int
FROM unnest(%s::name[], %s::name[]) AS wanted (schema, name)
JOIN pg_namespace n ON n.nspname = schema JOIN pg_class c ON (c.relnamespace, c.relname) = (n.oid, name)
JOIN pg_sequence s ON s.seqrelid = c.oid WHERE has_sequence_privilege(s.seqrelid, 'SELECT')
"""
# The application may have passed the position since it was read.
ADVANCE = sql.SQL("""
SELECT setval({name}::regclass, {value}, {is_called}) FROM {sequence}
WHERE (last_value::numeric * {direction}, is_called) < (({value})::numeric * {direction}, {is_called})
""")


class _State(NamedTuple):
    """A sequence's current position. `direction` is 1 if it ascends, and otherwise -1."""

    position: SequencePosition
    direction: int

    def has_reached(self, other: SequencePosition) -> bool:
        own = self.position
        return (own.value * self.direction, own.is_called) >= (other.value * self.direction, other.is_called)


def positions_in(entries: Iterable[Entry]) -> list[SequencePosition]:
    """Return the positions that the SEQUENCE SET entries of an archive record."""
    return [
        SequencePosition((entry.schema, entry.name), int(match[1]), match[2] == "true")
        for entry in entries
        if (match := SETVAL.search(entry.definition))
    ]


def furthest_positions(session: Session, positions: Collection[SequencePosition]) -> list[SequencePosition]:
    """Return, for each sequence, the given or the current position, whichever is further ahead."""
    states = _read_states(session, positions)
    furthest = []
    for position in positions:
        state = states.get(position.key)
        furthest.append(state.position if state and state.has_reached(position) else position)
    return furthest


def current_positions(session: Session, positions: Collection[SequencePosition]) -> list[SequencePosition]:
    """Return the current positions of those of the sequences that exist and are readable."""
    return [state.position for state in _read_states(session, positions).values()]


def last_issued(session: Session, keys: Iterable[RelationKey]) -> dict[RelationKey, int]:
    """Return the highest number that each ascending sequence has passed, if it exists and is readable."""
    wanted = [SequencePosition(key, 0, is_called=False) for key in keys]
    return {position.key: position.last_issued for position in current_positions(session, wanted)}


def advance(session: Session, positions: Collection[SequencePosition]) -> None:
    """Advance each sequence to its given position, unless it is already there or further ahead.

    Call this last, because a rollback does not undo setval().
    """
    states = _read_states(session, positions)
    statements = []
    for position in positions:
        state = states.get(position.key)
        if state and not state.has_reached(position):
            sequence = sql.Identifier(*position.key)
            statement = ADVANCE.format(
                sequence=sequence,
                name=sequence.as_string(session),
                value=position.value,
                is_called=position.is_called,
                direction=state.direction,
            )
            statements.append(statement)
    run_together(session, statements)


def behind(session: Session, positions: Collection[SequencePosition]) -> list[SequencePosition]:
    """Return the positions that their sequences have not reached, if those exist and are readable."""
    states = _read_states(session, positions)
    return [one for one in positions if one.key in states and not states[one.key].has_reached(one)]


def _read_states(session: Session, positions: Collection[SequencePosition]) -> dict[RelationKey, _State]:
    """Read those of the sequences that exist and are readable."""
    if not positions:
        return {}
    keys = list(dict.fromkeys(position.key for position in positions))
    rows = session.execute(DIRECTIONS, [[schema for schema, _ in keys], [name for _, name in keys]])
    found = {(schema, name): direction for schema, name, direction in rows}
    directions = {key: found[key] for key in keys if key in found}
    query = sql.SQL("SELECT last_value, is_called FROM {}")
    results = run_together(session, [query.format(sql.Identifier(*key)) for key in directions])
    states = {}
    for key, result in zip(directions, results, strict=True):
        ((value, is_called),) = result.rows
        states[key] = _State(SequencePosition(key, value, is_called), directions[key])
    return states
