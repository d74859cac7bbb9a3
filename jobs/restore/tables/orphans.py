"""Adding the foreign keys of tables that a restore has created, without the rows whose parents are gone.

While a table was missing, nothing stopped the application from deleting its rows' parents. Such orphans are
conflicts. They are kept beside the undo tables, and all other rows come back.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

from psycopg import errors, sql

from jobs.risks.found import FoundRisk
from jobs.target import names
from jobs.target.tables import foreign_keys, kept_access, queries
from jobs.target.tables.foreign_keys import ForeignKey
from jobs.target.tables.journal import Journal
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import pluralize

NAME = rb'(?:(?:"[^"]*+")++|[^\s".]++)'
# The comment on a foreign key must wait for it.
POSTPONED = re.compile(
    rb"ALTER TABLE (?:ONLY )?%s\.%s\s+ADD CONSTRAINT %s FOREIGN KEY |COMMENT ON CONSTRAINT "
    % (NAME, NAME, NAME)
)
PARENTS = (
    "SELECT confrelid::bigint FROM pg_constraint WHERE conrelid = %s AND contype = 'f' AND conparentid = 0"
)

# Returns a context in which the triggers and rules of some tables do not fire.
Silencer = Callable[[list[Table]], AbstractContextManager[None]]


class PostponedKeys:
    """The foreign keys of a script. Pass its statements through `postpone`, and then call `add`."""

    def __init__(self, session: Session, journal: Journal, silenced: Silencer) -> None:
        self._session = session
        self._journal = journal
        self._silenced = silenced
        self._statements: list[bytes] = []
        self._skipped: Counter[Table] = Counter()

    def postpone(self, statement: bytes) -> bytes | None:
        if POSTPONED.match(statement):
            self._statements.append(statement)
            return None
        return statement

    def add(self, created: list[Table]) -> Iterator[FoundRisk]:
        """Add the keys, and yield a risk if rows of the `created` tables were left out."""
        while not self._try_all(created):
            pass
        sentences = []
        for table, rows in self._skipped.items():
            sentences.append(
                f"{qualified_name(table.key)} came back without {pluralize(rows, 'row')} whose parent has "
                f"been deleted. Until Undo expires, the table {qualified_name(self._kept(table))} has them."
            )
        if sentences:
            tables = [qualified_name(table.key) for table in self._skipped]
            remedy = "If you need them, bring their parents back, and then insert them from there."
            yield FoundRisk("skipped-conflicts", " ".join(sentences), tables, self._skipped.total(), remedy)

    def _try_all(self, created: list[Table]) -> bool:
        """Add all keys, or else none, so that removing the orphans of one cannot cascade."""
        try:
            with self._session.transaction():
                for statement in self._statements:
                    self._session.execute(statement)
        except errors.ForeignKeyViolation as error:
            violated = (error.diag.schema_name or "", error.diag.table_name or "")
            lineage = queries.with_ancestors(self._session, queries.find_tables(self._session, [violated]))
            children = [table for table in lineage if table in created]
            if not any(self._set_aside(child, statement) for child in children):
                raise
            return False
        return True

    def _set_aside(self, child: Table, statement: bytes) -> int:
        """Move the rows that violate the key of `statement` out of a table, and return their number."""
        session = self._session
        with self._silenced(queries.with_partitions(session, [child])):
            found = self._describe(child, statement)
            if found is None:
                return 0
            key, parent = found
            kept = sql.Identifier(*self._kept(child))
            columns = sql.SQL(", ").join(
                sql.SQL("{}" if column.built_in else "{}::text").format(sql.Identifier(column.name))
                for column in queries.list_columns(session, child)
            )
            create = "CREATE UNLOGGED TABLE IF NOT EXISTS {} AS SELECT {} FROM {} WITH NO DATA"
            session.execute(sql.SQL(create).format(kept, columns, child.identifier))
            kept_access.share_rows(session, {child: [self._kept(child)]}, to_owner=True)
            move = sql.SQL("""
                WITH orphans AS (
                    DELETE FROM {child} AS child WHERE num_nulls({referring}) = 0
                    AND NOT EXISTS (SELECT FROM {only}{parent} AS parent WHERE {matches}) RETURNING {columns})
                INSERT INTO {kept} TABLE orphans""").format(
                child=sql.SQL(key.source),
                referring=sql.SQL(", ").join(sql.Identifier("child", name) for name in key.columns),
                only=sql.SQL("" if parent.kind == "p" else "ONLY "),
                parent=parent.identifier,
                matches=key.references("parent", "child"),
                columns=columns,
                kept=kept,
            )
            rows = session.execute(move).rowcount
        self._skipped[child] += rows
        return rows

    def _describe(self, child: Table, statement: bytes) -> tuple[ForeignKey, Table] | None:
        """Return the key that a statement gives a table, and its parent. Only an empty table can get it."""
        session = self._session
        with session.transaction(force_rollback=True):
            session.execute(sql.SQL("TRUNCATE {}").format(child.identifier))
            session.execute(statement)
            oids = [oid for (oid,) in session.execute(PARENTS, [child.oid])]
            for parent in queries.tables_by_oid(session, oids):
                for key in foreign_keys.incoming_keys(session, [parent]):
                    if (key.schema, key.table) == child.key:
                        return key, parent
        return None

    def _kept(self, table: Table) -> RelationKey:
        journal = self._journal
        name = f"{journal.name}_{journal.generation}_{table.oid}_{table.name}"
        return journal.schema, name.encode()[: names.MAX_NAME_BYTES].decode(errors="ignore")
