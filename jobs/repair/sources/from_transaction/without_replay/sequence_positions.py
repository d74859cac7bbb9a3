"""The positions that the sequences of the changed tables and of their parents had before the mistake.

They show later whether a sequence has gone back, so the live positions cannot stand in for them. The first
use of a sequence after a checkpoint is always logged. So either the WAL that was read has the position, or
the sequence was idle. In that case, it had reached each of its numbers that an old row has or refers to, and
only those numbers matter to the revert. Such an estimate is too low to show that the sequence went back, so
it is valid only together with a search of all later WAL (see `jobs.repair.key_evidence`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

from psycopg.types.json import Jsonb

from jobs.repair.engine.keys.strangers import named_parents
from jobs.repair.engine.model.changes import Part
from jobs.repair.engine.tables.key_columns import IS_PLAIN
from jobs.repair.sources.from_transaction.found_rows import KEY_SEQUENCES, FoundRows, with_parents
from jobs.repair.sources.from_transaction.without_replay import NeedsReplay
from jobs.repair.sources.from_transaction.without_replay.earlier_wal import EarlierWal
from jobs.restore.tables.journal import SequencePosition
from jobs.restore.tables.sequences import last_issued
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.wal.sequences import LOGGED_AHEAD
from pgbr.postgres.wal.walker import file_key

SEQUENCES = f"""
SELECT DISTINCT n.nspname::text, s.relname::text, s.oid, s.relfilenode, {IS_PLAIN} AND seqincrement > 0,
    coalesce(pg_partition_root(a.attrelid)::oid, a.attrelid), a.attname::text,
    ({LOGGED_AHEAD} + seqcache) * seqincrement, seqincrement
{KEY_SEQUENCES}
"""
# Each column of the given tables, with itself and with all columns that it refers to, directly or not. The
# first parameter lists the columns that refer to a key only by their names.
REFERRED_COLUMNS = """
WITH RECURSIVE links AS (
    SELECT DISTINCT coalesce(pg_partition_root(conrelid)::oid, conrelid) AS child, c.attname AS child_column,
        coalesce(pg_partition_root(confrelid)::oid, confrelid) AS parent, p.attname AS parent_column
    FROM pg_constraint, unnest(conkey, confkey) AS numbers (own, other), pg_attribute c, pg_attribute p
    WHERE contype = 'f' AND (c.attrelid, c.attnum, p.attrelid, p.attnum) = (conrelid, own, confrelid, other)
    UNION SELECT child, child_column, parent, attname
    FROM jsonb_to_recordset(%s) AS named (child oid, child_column name, parent oid)
    JOIN pg_index ON indrelid = parent AND indisunique
    JOIN pg_attribute ON attrelid = parent AND attnum = ANY (indkey)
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
    A position in the WAL is up to `margin` beyond the last number that was issued before its record.
    """

    key: RelationKey
    oid: int
    filenode: int
    columns: list[tuple[int, str]]
    last_issued: int | None
    margin: int
    increment: int


def read_sequences(live: Session, tables: list[int]) -> list[LiveSequence]:
    named = []
    for table in tables:
        for parent, column in named_parents(live, table):
            named.append({"child": table, "child_column": column, "parent": parent})
    holders = defaultdict(list)
    for table, column, parent, parent_column in live.execute(REFERRED_COLUMNS, [Jsonb(named), tables]):
        holders[parent, parent_column].append((table, column))
    found = []
    for row in live.execute(SEQUENCES, [with_parents(live, tables)]):
        schema, name, oid, filenode, is_plain, table, column, margin, increment = row
        key = schema, name
        columns = holders[table, column]
        now = last_issued(live, key) if is_plain and columns else None
        found.append(LiveSequence(key, oid, filenode, columns, now, margin, increment))
    return found


def add_positions(
    found: FoundRows,
    sequences: list[LiveSequence],
    wal: EarlierWal,
    database_oid: int,
    base_backup: Session,
) -> None:
    """Fill `found.last_values` and `found.estimated`, once it has the old rows."""
    backed_up = dict(base_backup.execute(IN_BASE_BACKUP, [[one.oid for one in sequences]]))
    for sequence in sequences:
        file = file_key(database_oid, sequence.filenode)
        if start := wal.positions.get(file):
            if start.is_called:
                found.last_values[sequence.key] = start.value
            elif 0 < sequence.increment < start.value:
                found.last_values[sequence.key] = start.value - sequence.increment
            continue
        highest = max(_issued_before(found, sequence, wal.next_records.get(file)), default=None)
        if highest is None:
            continue
        found.estimated.append(SequencePosition(sequence.key, sequence.last_issued or 0, is_called=True))
        if position := backed_up.get(sequence.filenode):
            _require_issued(sequence, position - sequence.margin)
        # Several tables can share a sequence.
        found.last_values[sequence.key] = max(highest, found.last_values.get(sequence.key, highest))


def _issued_before(
    found: FoundRows, sequence: LiveSequence, next_record: tuple[int, int] | None
) -> Iterator[int]:
    """Yield the old rows' numbers. In a set, some may have been issued only after the `next_record`."""
    parts: list[Part] = ["old", "own_old"]
    for (oid, name), part in product(sequence.columns, parts):
        for lsn, value in _values(found, oid, name, part):
            is_integer = value.removeprefix(b"-").isdigit()
            number = _require_issued(sequence, int(value) if is_integer else None)
            if part == "own_old" and next_record:
                next_lsn, next_position = next_record
                if lsn > next_lsn:
                    number = min(number, next_position - sequence.margin)
            yield number


def _require_issued(sequence: LiveSequence, number: int | None) -> int:
    """A number that is ahead was either set by hand, or the sequence went back. Only a replay can tell."""
    if number is None or sequence.last_issued is None or number > sequence.last_issued:
        raise NeedsReplay(f"the sequence {qualified_name(sequence.key)} may be behind an old value")
    return number


def _values(found: FoundRows, oid: int, name: str, part: Part) -> Iterator[tuple[int, bytes]]:
    """Yield a column's values that are not NULL, each with its line's number, which is an LSN."""
    path = found.path(oid, part)
    if not path.exists():
        return
    names = [column.name for column in found.tables[oid].columns]
    if name not in names:  # It is generated.
        return
    place = names.index(name)
    with path.open("rb") as lines:
        for line in lines:
            number, *values = line.removesuffix(b"\n").split(b"\t")
            if values[place] != rb"\N":
                yield int(number), values[place]
