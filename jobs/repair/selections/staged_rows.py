"""One state of the selected tables' rows, in temporary tables of the target."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from uuid import uuid4

from jobs.repair.engine.model.changes import ChangedColumn
from jobs.repair.engine.staging.fit import unreadable_columns, value_refusal
from jobs.repair.engine.tables.catalog import qualified
from jobs.repair.engine.tables.column_mapping import rename_columns
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.selections.compared_table import AS_TABLE_ADVICE, ComparedTable
from jobs.restore.tables.in_place_restore import ScriptSource, create_staging_table, load_rows
from jobs.runtime.interface import JobFailed
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.columns import columns_of
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value


def temporary_name() -> str:
    return f"pgbr_rows_{uuid4().hex}"


class StagedRows:
    """`names` has each table's temporary table by OID. They are gone when the transaction is rolled back.

    Their columns may be text, so read them through `typed`.
    """

    def __init__(self, session: Session, tables: Sequence[ComparedTable]) -> None:
        self.session, self.tables = session, tables
        self.names = {table.live.table.oid: temporary_name() for table in tables}

    def name(self, table: ComparedTable) -> str:
        return self.names[table.live.table.oid]

    def create(self, toc: Toc, table: ComparedTable, data: Sequence[tuple[Entry, Entry]]) -> None:
        """Create an empty table of text. Its columns have the dump's names, unless there is no `data`."""
        columns = {} if data else {column.name: column for column in table.old}
        for definition, _ in data:
            columns |= {column.name: column for column in columns_of(toc, definition)}
        create_staging_table(self.session, ("pg_temp", self.name(table)), columns.values())

    def load(
        self,
        transaction: Transaction,
        toc: Toc,
        table: ComparedTable,
        data: Iterable[tuple[Entry, Entry]],
        scripts: ScriptSource,
        renamed: Mapping[str, str] | None = None,
    ) -> None:
        """Load all of a table's rows from the pairs of TABLE and TABLE DATA entries in `data`.

        `renamed` has the live names of their columns, unless those of the earlier state apply.
        """
        renamed = table.renamed if renamed is None else renamed
        data, staged = list(data), ("pg_temp", self.name(table))
        with without_values(f"Loading the old rows of {table.live.name}"):
            self.create(toc, table, data)
            load_rows(transaction, toc, data, staged, scripts)
            if data:
                rename_columns(self.session, self.name(table), renamed)

    def typed(self, table: ComparedTable, *, located: bool = False) -> str:
        """Return a subquery with a table's rows. A value is converted only if a query uses it."""
        collations = {column.name: column.collate for column in table.live.columns}
        columns = ["ctid"] if located else []
        for column in table.types.values():
            name = quote_identifier(column.name)
            collation = collations[column.name] if column.number else ""
            columns.append(f"{name}::{column.type}{collation} AS {name}")
        return f"(SELECT {', '.join(columns)} FROM {self.name(table)})"

    def set_unreadable_aside(self, table: ComparedTable) -> None:
        """Read columns as text if their type refuses a value. Raise `JobFailed` if the repair needs one."""
        types = {name: column.type for name, column in table.types.items()}
        needed = {column.name: column for column in table.changes.columns}
        for name in unreadable_columns(self.session, self.name(table), types):
            if name in needed:
                raise JobFailed(value_refusal(table.live, needed[name]))
            table.types[name] = ChangedColumn(name, "text")

    def require_unique(self) -> None:
        """Refuse a key that was added after the source's time, and did not identify the rows then."""
        for table in self.tables:
            if not table.live.key:
                continue
            key = ", ".join(qualified("old", table.live.key))
            groups = f"SELECT FROM {self.typed(table)} AS old GROUP BY {key}"
            with without_values(f"Reading the old keys of {table.live.name}"):
                query = f"{groups} HAVING count(*) > 1 OR num_nulls({key}) > 0 LIMIT 1"
                if self.session.execute(query.encode()).rowcount:
                    raise not_unique(table)


def not_unique(table: ComparedTable) -> JobFailed:
    return JobFailed(
        f"The key of {table.live.name} is NULL or not unique in the source, so its rows cannot be matched. "
        f"{AS_TABLE_ADVICE}"
    )
