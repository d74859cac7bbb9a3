"""The rows of the reverted transactions while they are being read, and their conversion to `Changes`."""

from __future__ import annotations

import shutil
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from jobs.repair.engine.model.changes import PARTS, Changes, Part, TableChanges, rows_file
from jobs.repair.engine.tables.key_columns import COLUMN_SEQUENCES, IS_PLAIN, named_parents
from jobs.repair.engine.tables.links import with_declared_parents
from jobs.repair.sources.from_transaction import refusals
from jobs.target.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import find_missing_rows
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.wal.walker import file_key
from pgbr.util.text import format_names

# The sequences whose positions a revert records.
KEY_SEQUENCES = f"""{COLUMN_SEQUENCES} AND ({IS_PLAIN} OR pg_get_expr(d.adbin, d.adrelid) ~ 'nextval[(]')
AND s.relpersistence = 'p'
"""
TREE_FILES = """
SELECT d.oid::bigint, c.relfilenode::bigint, root::bigint
FROM pg_database d, pg_class c, coalesce(pg_partition_root(c.oid)::oid, c.oid) AS root
WHERE d.datname = current_database() AND c.relkind = 'r' AND root = ANY (%s::oid[])
"""


class FoundRows:
    """A reader's result. The rows are in the new directory `folder`, in files that `path` names.

    - `tables` has those with rows on either side, by the OID that they had first.
    - `last_values` are the positions of sequences before the first commit. `estimated` is as in `Changes`.
    - `unlogged` are the names of the database's unlogged tables.
    - For several transactions, `interleaved` has the numbers of each table's rows that others changed too,
      and `tree_files` has the table's OID for the file of each partition, changed or not.
    """

    def __init__(self, folder: Path) -> None:
        shutil.rmtree(folder, ignore_errors=True)  # An earlier attempt may have left it.
        folder.mkdir(mode=0o700)
        self.folder = folder
        self.encoding = ""
        self.tables: dict[int, TableChanges] = {}
        self.last_values: dict[RelationKey, int] = {}
        self.estimated: list[SequencePosition] = []
        self.unlogged: list[str] = []
        self.interleaved: dict[int, set[int]] = defaultdict(set)
        self.tree_files: dict[int, int] = {}

    def path(self, oid: int, part: Part) -> Path:
        return self.folder / f"table-{oid}.{part}"

    def add_table(self, table: TableChanges, relation: int) -> TableChanges:
        """Note that a table or its partition `relation` has rows, and return its first description."""
        known = self.tables.setdefault(table.oid, table)
        if relation != table.oid and relation not in known.partitions:
            known.partitions.append(relation)
        return known

    def to_changes(self, warnings: list[str]) -> Changes:
        """Give the files their final names. Raise `Irreversible` if there are no rows."""
        if not self.tables:
            raise refusals.Irreversible(refusals.NO_ROWS)
        for oid, numbers in self.interleaved.items():
            self.path(oid, "mixed").write_text("".join(f"{number}\n" for number in sorted(numbers)))
        tables = []
        for index, (oid, table) in enumerate(sorted(self.tables.items(), key=lambda item: item[1].key)):
            refusals.refuse_timescaledb(table.key, [column.name for column in table.columns])
            tables.append(table)
            for part in PARTS:
                with suppress(FileNotFoundError):
                    self.path(oid, part).rename(rows_file(self.folder, index, part))
        sequences = [SequencePosition(key, value, is_called=True) for key, value in self.last_values.items()]
        changes = Changes(self.folder, tables, self.encoding, sequences, warnings, estimated=self.estimated)
        if self.unlogged:
            changes.unchecked.append(
                "The WAL does not contain the rows of unlogged tables, so any changes that the transaction "
                f"made to {format_names(self.unlogged)} are not reverted."
            )
        return changes


def with_parents(session: Session, tables: list[int]) -> list[int]:
    """Return the given tables, and all that they refer to by foreign keys or by a column's name."""
    return with_declared_parents(session, tables + named_parents(session, tables))


def tree_files(session: Session, tables: list[int]) -> dict[int, int]:
    rows = session.execute(TREE_FILES, [tables])
    return {file_key(database_oid, filenode): root for database_oid, filenode, root in rows}


def unlogged_tables(session: Session) -> list[str]:
    return list(find_missing_rows(session, DumpFlags(), in_recovery=True).unlogged)
