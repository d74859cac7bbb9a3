"""Apply `--where` to one batch after another, and remember the keys through which it reaches child tables."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

from jobs.repair.engine.tables.catalog import column_list
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.row_filter import RowFilter
from jobs.repair.selections.staged_rows import StagedRows, temporary_name
from jobs.repair.sources.from_backup.plan import RepairPlan
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value


class BatchFilter:
    """The tables must be read in the order of the plan's `narrowings`, in which parents come first."""

    def __init__(self, session: Session, plan: RepairPlan, where: RowFilter) -> None:
        self._session = session
        self._where = where
        self._narrowings = {narrowing.table.oid: narrowing for narrowing in plan.narrowings}
        self._parents: dict[int, str] = {}  # the temporary tables with the selected keys
        self._referenced: dict[int, set[tuple[str, ...]]] = defaultdict(set)
        for narrowing in plan.narrowings:
            for links in narrowing.references:
                for link in links:
                    self._referenced[link.parent.root].add(tuple(link.parent.columns))

    @contextmanager
    def selected(self, table: ComparedTable, batch: StagedRows) -> Iterator[StagedRows]:
        """Yield the batch's selected rows, inside a savepoint that is rolled back to free their space."""
        with self._session.transaction(force_rollback=True):
            if not self._narrowings:
                yield batch
                return
            kept = StagedRows(self._session, [table])
            self._run(f"""CREATE TEMPORARY TABLE {kept.name(table)} AS
                SELECT * FROM {batch.name(table)} WHERE {self._is_selected(table, batch)}""")
            yield kept

    def remember_parents(self, table: ComparedTable, batch: StagedRows) -> None:
        """Keep the referenced columns of the batch's selected rows, if they narrow another table."""
        oid = table.live.table.oid
        keys = self._referenced.get(oid)
        if not keys:
            return
        columns = column_list(sorted(set().union(*keys)))
        query = f"SELECT {columns} FROM {batch.typed(table, located=True)} AS old"
        if oid not in self._parents:
            self._parents[oid] = temporary_name()
            self._run(f"CREATE TEMPORARY TABLE {self._parents[oid]} AS {query} WITH NO DATA")
            for key in keys:
                self._run(f"CREATE INDEX ON {self._parents[oid]} ({column_list(key)})")
        self._run(f"INSERT INTO {self._parents[oid]} {query} WHERE {self._is_selected(table, batch)}")

    def _is_selected(self, table: ComparedTable, batch: StagedRows) -> str:
        selections = self._where.selections(self._narrowings[table.live.table.oid], batch, self._parents)
        common = " INTERSECT ".join(f"({selection})" for selection in selections)
        return f"ctid = ANY (ARRAY({common}))"

    def _run(self, statement: str) -> None:
        self._session.execute(statement.encode())
