"""Read and compare the sequences of a live database and of the one that replaces it."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from pgbr.postgres.client.connection.session import (
    Session,
    allow_any_names,
    decode_name,
    name_bytes,
    read_only_transaction,
)
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import join_names

BATCH_SIZE = 100  # A transaction holds a lock on each sequence that it has used.
# The column that owns a sequence can have a smaller type than the sequence itself.
DEFINITIONS = f"""
SELECT {name_bytes("n.nspname")}, {name_bytes("c.relname")}, c.oid::bigint,
    {name_bytes("c.oid::regclass")}, s.seqincrement,
    GREATEST(s.seqmin, -owner.highest - 1), LEAST(s.seqmax, owner.highest), s.seqcycle,
    has_schema_privilege(n.oid, 'USAGE') AND has_sequence_privilege(s.seqrelid, 'SELECT'),
    has_sequence_privilege(s.seqrelid, 'UPDATE')
FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace,
LATERAL (
    SELECT min(CASE a.atttypid WHEN 'int2'::regtype THEN 32767 WHEN 'int4'::regtype THEN 2147483647 END)
    FROM pg_depend d JOIN pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
    WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = d.classid
) AS owner (highest)
WHERE c.relpersistence <> 't'
"""  # noqa: S608
POSITION = b"SELECT last_value, is_called FROM %s"
SETVAL = "SELECT pg_catalog.setval(%s::oid, %s::bigint, %s)"


@dataclass
class SequenceState:
    """A sequence's definition and position. The position is known only if it is `readable`."""

    oid: int
    identifier: bytes
    increment: int
    low: int
    high: int
    cycles: bool
    readable: bool
    writable: bool
    value: int = 0
    is_called: bool = False

    @property
    def next_value(self) -> int:
        return self.value + self.increment if self.is_called else self.value

    @property
    def last_issued(self) -> int:
        return self.next_value - self.increment

    def is_behind(self, other: SequenceState) -> bool:
        """Return whether this sequence would issue values that `other` has already passed."""
        if self.increment > 0:
            return self.next_value <= other.last_issued
        return self.next_value >= other.last_issued


Sequences = dict[RelationKey, SequenceState]
OUT_OF_RANGE, NOT_WRITABLE = "Out of range", "No privilege to update"


@dataclass
class Difference:
    """How the sequences of an incoming database differ from the live ones.

    `behind` names those that go back, like "public.users_id_seq (967 to 988)". `moves` has the arguments of
    setval() for those that can be advanced, and `left_alone` has the names of the others, by reason.
    """

    behind: list[str] = field(default_factory=list)
    moves: list[tuple[int, int, bool]] = field(default_factory=list)
    left_alone: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))

    @property
    def stuck(self) -> list[str]:
        """The sequences that are certain to issue IDs again, even if all `moves` are made."""
        return [*self.left_alone.get(OUT_OF_RANGE, ()), *self.left_alone.get(NOT_WRITABLE, ())]

    def describe_left_alone(self) -> str:
        return " ".join(f"{reason}: {join_names(names)}." for reason, names in self.left_alone.items())


def read_sequences(session: Session) -> Sequences:
    """Return the sequences of the session's database. Raises `QueryFailed`."""
    found = {}
    with read_only_transaction(session):
        for schema, name, *definition in session.execute(DEFINITIONS):
            found[decode_name(schema), decode_name(name)] = SequenceState(*definition)
    readable = [state for state in found.values() if state.readable]
    for start in range(0, len(readable), BATCH_SIZE):
        batch = readable[start : start + BATCH_SIZE]
        with read_only_transaction(session, lock_seconds=1):
            allow_any_names(session)
            cursor = session.execute(b";".join(POSITION % state.identifier for state in batch))
            for state in batch:
                ((state.value, state.is_called),) = cursor.fetchall()
                cursor.nextset()
    return found


def compare_sequences(live: Sequences, incoming: Sequences) -> Difference:
    """Compare the sequences that have the same name and direction. All others are unmatched."""
    difference = Difference()
    live = _in_earlier_schemas(live, incoming)
    for key in sorted(live.keys() | incoming.keys()):
        name = qualified_name(key)
        old = live.get(key)
        new = incoming.get(key)
        if old is None or new is None or (old.increment > 0) != (new.increment > 0):
            difference.left_alone["No match in the other database"].append(name)
        elif not (old.readable and new.readable):
            difference.left_alone["No privilege to read"].append(name)
        elif old.cycles or new.cycles:  # Either position may be the later one.
            if old.next_value != new.next_value:
                difference.behind.append(f"{name} (cycling)")
                difference.left_alone["Cycling"].append(name)
        elif new.is_behind(old):
            is_one = new.next_value == old.last_issued
            name += f" ({new.next_value})" if is_one else f" ({new.next_value} to {old.last_issued})"
            difference.behind.append(name)
            if not new.low <= old.next_value <= new.high:
                difference.left_alone[OUT_OF_RANGE].append(name)
            elif not new.writable:
                difference.left_alone[NOT_WRITABLE].append(name)
            else:
                difference.moves.append((new.oid, old.value, old.is_called))
    return difference


def _in_earlier_schemas(live: Sequences, incoming: Sequences) -> Sequences:
    """Return the live sequences, with the incoming key for each that has only moved to another schema."""
    unmatched = defaultdict(list)
    for key in sorted(live.keys() ^ incoming.keys(), key=lambda key: key in incoming):
        unmatched[key[1]].append(key)
    moved = dict(live)
    for first, *others in unmatched.values():
        if first in live and len(others) == 1 and others[0] in incoming:
            moved[others[0]] = moved.pop(first)
    return moved


def advance_sequences(session: Session, difference: Difference) -> None:
    """Advance the sequences of the incoming database, which no other client may be using."""
    for start in range(0, len(difference.moves), BATCH_SIZE):
        with session.transaction():
            # The database already has its settings, which may include default_transaction_read_only.
            session.execute("SET TRANSACTION READ WRITE; SET LOCAL lock_timeout = '1s'")
            session.cursor().executemany(SETVAL, difference.moves[start : start + BATCH_SIZE])
