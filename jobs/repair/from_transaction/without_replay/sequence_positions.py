"""The positions that the sequences of the changed tables and of their parents had before the mistake.

They show later whether a sequence has gone back, so the live positions cannot stand in for them. The first
use of a sequence after a checkpoint is always logged. So either the WAL that was read has the position, or
the sequence was idle. In that case, it had reached at least its position in the base backup, and each of its
numbers that an old row has or refers to. No other number matters to the revert.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from jobs.repair.from_transaction.found_rows import KEY_SEQUENCES, FoundRows, with_parents
from jobs.repair.from_transaction.without_replay import NeedsReplay
from jobs.repair.rows.key_columns import IS_PLAIN
from jobs.restore.tables.journal import SequencePosition
from jobs.restore.tables.sequences import current_positions
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.wal.sequences import Start
from pgbr.postgres.wal.walker import file_key

SEQUENCES = f"""
SELECT DISTINCT n.nspname::text, s.relname::text, s.oid, s.relfilenode, {IS_PLAIN} AND seqincrement > 0,
    coalesce(pg_partition_root(a.attrelid)::oid, a.attrelid), a.attname::text
{KEY_SEQUENCES}
"""
# Each column of the given tables, with itself and with all columns that it refers to, directly or not.
REFERRED_COLUMNS = """
WITH RECURSIVE links AS (
    SELECT DISTINCT coalesce(pg_partition_root(conrelid)::oid, conrelid) AS child, c.attname AS child_column,
        coalesce(pg_partition_root(confrelid)::oid, confrelid) AS parent, p.attname AS parent_column
    FROM pg_constraint, unnest(conkey, confkey) AS numbers (own, other), pg_attribute c, pg_attribute p
    WHERE contype = 'f' AND (c.attrelid, c.attnum, p.attrelid, p.attnum) = (conrelid, own, confrelid, other)
), reached (first, first_column, last, last_column) AS (
    SELECT attrelid, attname, attrelid, attname FROM pg_attribute WHERE attrelid = ANY (%s::oid[])
    UNION SELECT first, first_column, parent, parent_column
    FROM reached JOIN links ON (child, child_column) = (last, last_column)
) SELECT first, first_column::text, last, last_column::text FROM reached
"""
IN_BASE_BACKUP = """
SELECT relfilenode, pg_sequence_last_value(oid) FROM pg_class
WHERE relkind = 'S' AND relpersistence = 'p' AND oid = ANY (%s::oid[])
"""


@dataclass(frozen=True)
class LiveSequence:
    """`columns` hold its values in the changed tables, each as an OID and a name.

    `last_issued` is None unless it is readable and ascends, and its column stores the numbers as they are.
    """

    key: RelationKey
    oid: int
    filenode: int
    columns: list[tuple[int, str]]
    last_issued: int | None


def read_sequences(live: Session, tables: list[int]) -> list[LiveSequence]:
    holders = defaultdict(list)
    for table, column, parent, parent_column in live.execute(REFERRED_COLUMNS, [tables]):
        holders[parent, parent_column].append((table, column))
    found = []
    for row in live.execute(SEQUENCES, [with_parents(live, tables)]):
        schema, name, oid, filenode, is_plain, table, column = row
        key = schema, name
        columns = holders[table, column]
        last_issued = _last_issued(live, key) if is_plain and columns else None
        found.append(LiveSequence(key, oid, filenode, columns, last_issued))
    return found


def add_positions(
    found: FoundRows,
    sequences: list[LiveSequence],
    logged: Mapping[int, Start],
    database_oid: int,
    base_backup: Session,
) -> None:
    """Fill `found.last_values`, once it has the old rows. `logged` has the WAL's positions by file."""
    backed_up = dict(base_backup.execute(IN_BASE_BACKUP, [[one.oid for one in sequences]]))
    for sequence in sequences:
        if start := logged.get(file_key(database_oid, sequence.filenode)):
            if start.is_called:
                found.last_values[sequence.key] = start.value
            continue
        reached = [
            backed_up.get(sequence.filenode),
            max(_old_numbers(found, sequence), default=None),
            found.last_values.get(sequence.key),  # Several tables can share a sequence.
        ]
        if known := [number for number in reached if number is not None]:
            found.last_values[sequence.key] = max(known)


def _last_issued(live: Session, key: RelationKey) -> int | None:
    for position in current_positions(live, [SequencePosition(key, 0, is_called=False)]):
        return position.value if position.is_called else position.value - 1
    return None


def _old_numbers(found: FoundRows, sequence: LiveSequence) -> Iterator[int]:
    """A number that is ahead was either set by hand, or the sequence went back. Only a replay can tell."""
    for oid, name in sequence.columns:
        for value in _old_values(found, oid, name):
            is_integer = value.removeprefix(b"-").isdigit()
            if sequence.last_issued is None or not is_integer or int(value) > sequence.last_issued:
                raise NeedsReplay(f"the sequence {qualified_name(sequence.key)} may be behind an old value")
            yield int(value)


def _old_values(found: FoundRows, oid: int, name: str) -> Iterator[bytes]:
    """Yield a column's values that are not NULL."""
    path = found.path(oid, "old")
    if not path.exists():
        return
    names = [column.name for column in found.tables[oid].columns]
    if name not in names:  # It is generated.
        return
    place = names.index(name) + 1  # A line starts with the row's number.
    with path.open("rb") as lines:
        for line in lines:
            value = line.removesuffix(b"\n").split(b"\t")[place]
            if value != rb"\N":
                yield value
