"""The positions that the sequences of the changed tables and of their parents had before the mistake.

The first use of a sequence after a checkpoint is always logged. So either the WAL that was read has the
position, or the sequence was idle. Its live position is then an estimate, which holds unless the sequence has
gone back since. `jobs.repair.key_evidence` checks that in the later WAL, and otherwise asks for a replay.
"""

from __future__ import annotations

from typing import NamedTuple

from jobs.repair.sources.from_transaction.found_rows import KEY_SEQUENCES, FoundRows, with_parents
from jobs.repair.sources.from_transaction.without_replay.earlier_wal import EarlierWal
from jobs.target.tables.journal import SequencePosition
from jobs.target.tables.sequences import last_issued
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.wal.walker import file_key

SEQUENCES = f"""
SELECT DISTINCT n.nspname::text, s.relname::text, s.oid, s.relfilenode, seqincrement {KEY_SEQUENCES}
"""


class LiveSequence(NamedTuple):
    """`last_issued` is None if the sequence is not readable."""

    key: RelationKey
    oid: int
    filenode: int
    increment: int
    last_issued: int | None


def read_sequences(live: Session, tables: list[int]) -> list[LiveSequence]:
    rows = live.execute(SEQUENCES, [with_parents(live, tables)]).fetchall()
    positions = last_issued(live, [(schema, name) for schema, name, *_ in rows])
    found = []
    for schema, name, oid, filenode, increment in rows:
        key = schema, name
        found.append(LiveSequence(key, oid, filenode, increment, positions.get(key)))
    return found


def add_positions(
    found: FoundRows, sequences: list[LiveSequence], wal: EarlierWal, database_oid: int
) -> None:
    """Fill `found.last_values` and `found.estimated`."""
    for sequence in sequences:
        if start := wal.positions.get(file_key(database_oid, sequence.filenode)):
            if start.is_called:
                found.last_values[sequence.key] = start.value
            elif 0 < sequence.increment < start.value:
                found.last_values[sequence.key] = start.value - sequence.increment
        elif sequence.last_issued is not None:
            found.estimated.append(SequencePosition(sequence.key, sequence.last_issued, is_called=True))
            if sequence.increment > 0 and sequence.last_issued > 0:
                found.last_values[sequence.key] = sequence.last_issued
