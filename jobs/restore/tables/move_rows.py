"""Move rows between a live table and an undo table."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import psycopg
from psycopg import sql

from jobs.target.tables import queries
from jobs.target.tables.foreign_keys import ForeignKey
from jobs.target.tables.journal import RestoredTable
from jobs.target.tables.queries import LiveColumn, Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

SQL = sql.SQL
# Raised by a DELETE that a publication cannot replicate, such as on a table without a replica identity.
NOT_REPLICABLE = (psycopg.errors.ObjectNotInPrerequisiteState, psycopg.errors.InvalidColumnReference)


@dataclass(frozen=True)
class LiveTable:
    """A selected table as it is now. `leaves` are the tables that store the rows to be replaced."""

    table: Table
    leaves: list[Table]
    columns: list[LiveColumn]

    @classmethod
    def find(cls, session: Session, restored: RestoredTable) -> LiveTable | None:
        for table in queries.find_tables(session, [restored.key]):
            tree = queries.with_partitions(session, [table])
            untouched = queries.with_partitions(session, queries.find_tables(session, restored.untouched))
            leaves = [one for one in tree if one.kind == "r" and one not in untouched]
            return cls(table, leaves, queries.list_columns(session, table))
        return None

    @property
    def stored_columns(self) -> list[LiveColumn]:
        return [column for column in self.columns if not column.generated]

    @property
    def source(self) -> sql.Composed:
        """Return the table for a FROM clause, with its partitions but without inheriting tables."""
        return SQL("{}{}").format(SQL("" if self.table.kind == "p" else "ONLY "), self.table.identifier)

    def typed_subquery(self, undo: RelationKey) -> sql.Composed:
        """Return a subquery that reads an undo table with this table's column types."""
        columns = [
            SQL("{0}::{1} AS {0}").format(sql.Identifier(column.name), SQL(column.type))
            for column in self.columns
        ]
        return SQL("(SELECT {} FROM {})").format(SQL(", ").join(columns), sql.Identifier(*undo))


def save_undo_rows(session: Session, live: LiveTable, undo: RelationKey, *, published: bool) -> list[Table]:
    """Copy the live rows into a new undo table, and return the leaves that had rows.

    Columns of user-defined types are stored as text, so that the copy does not prevent DROP TYPE. Rows that
    are written while a table is unlogged are not replicated, even by a publication of all tables.
    `journal.save` then makes the table survive a crash.
    """
    name = sql.Identifier(*undo)
    columns = SQL(", ").join(
        SQL("{}" if column.built_in else "{}::text").format(sql.Identifier(column.name))
        for column in live.columns
    )
    create = SQL("CREATE {} TABLE {} AS SELECT {} FROM {} WITH NO DATA")
    session.execute(create.format(SQL("UNLOGGED" if published else ""), name, columns, live.source))
    copy = SQL("INSERT INTO {} SELECT {} FROM ONLY {}")
    return [
        one for one in live.leaves if session.execute(copy.format(name, columns, one.identifier)).rowcount
    ]


def is_empty(session: Session, leaf: Table) -> bool:
    return not session.execute(SQL("SELECT FROM ONLY {} LIMIT 1").format(leaf.identifier)).rowcount


def delete(session: Session, live: LiveTable) -> None:
    """Delete all rows of a table being restored, using TRUNCATE only if a publication rejects DELETE.

    After TRUNCATE, a concurrent backup's older snapshot would see an empty table.
    """
    for leaf in live.leaves:
        try:
            with session.transaction():
                session.execute(SQL("DELETE FROM ONLY {}").format(leaf.identifier))
        except NOT_REPLICABLE:
            session.execute(SQL("TRUNCATE ONLY {}").format(leaf.identifier))


def insert(
    session: Session, live: LiveTable, undo: RelationKey, condition: sql.Composable | None = None
) -> None:
    columns = _column_list(live.stored_columns)
    names = SQL("({})").format(columns) if live.stored_columns else SQL("")
    statement = SQL("INSERT INTO {} {} OVERRIDING SYSTEM VALUE SELECT {} FROM {} AS new WHERE {}")
    session.execute(
        statement.format(
            live.table.identifier, names, columns, live.typed_subquery(undo), condition or SQL("true")
        )
    )


def delete_absent(session: Session, live: LiveTable, undo: RelationKey, key: ForeignKey) -> None:
    """Delete the rows of a live table that have no match among the incoming rows in the table `undo`.

    A restore, undo or redo uses this with `merge` if a foreign key cannot be suspended.
    """
    statement = SQL("DELETE FROM ONLY {} AS old WHERE NOT EXISTS (SELECT FROM {} AS new WHERE {})")
    for leaf in live.leaves:
        session.execute(statement.format(leaf.identifier, live.typed_subquery(undo), _same_row(live, key)))


def merge(session: Session, live: LiveTable, undo: RelationKey, key: ForeignKey) -> None:
    """Merge an undo table into the live table: update rows that differ and insert missing ones.

    Referenced keys stay in place.
    """
    same = _same_row(live, key)
    if columns := [column for column in live.stored_columns if not column.always_identity]:
        old, new = (_column_list(columns, alias) for alias in ("old", "new"))
        update = SQL("UPDATE {} AS old SET ({}) = ROW({}) FROM {} AS new WHERE {} AND {}")
        differs = SQL("ROW({})::text <> ROW({})::text").format(old, new)
        session.execute(
            update.format(live.source, _column_list(columns), new, live.typed_subquery(undo), same, differs)
        )
    insert(session, live, undo, SQL("NOT EXISTS (SELECT FROM {} AS old WHERE {})").format(live.source, same))


def _same_row(live: LiveTable, key: ForeignKey) -> sql.Composed:
    """Return the SQL condition that matches a row of the live table with its row in the undo table.

    A GENERATED ALWAYS identity cannot be updated, so it is part of what identifies a row.
    """
    identities = [
        SQL("old.{0} = new.{0}").format(sql.Identifier(column.name))
        for column in live.columns
        if column.always_identity
    ]
    return SQL(" AND ").join([key.same_key("old", "new"), *identities])


def _column_list(columns: Iterable[LiveColumn], *alias: str) -> sql.Composed:
    return SQL(", ").join(sql.Identifier(*alias, column.name) for column in columns)
