"""Foreign keys that point at restored tables, and the checks that PostgreSQL does not make for them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from psycopg import sql

from jobs.runtime.interface import JobFailed
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.private_text import private

SQL = sql.SQL
COLUMNS = """ARRAY(SELECT a.attname::text FROM unnest(k.{}) WITH ORDINALITY AS u(number, place)
    JOIN pg_attribute a ON a.attrelid = k.{} AND a.attnum = u.number ORDER BY place)"""
OPERATORS = """ARRAY(SELECT format('OPERATOR(%%s.%%s)', o.oprnamespace::regnamespace, o.oprname)
    FROM unnest(k.{}) WITH ORDINALITY AS u(operator, place)
    JOIN pg_operator o ON o.oid = u.operator ORDER BY place)"""
INCOMING = f"""
SELECT k.conname::text, n.nspname::text, c.relname::text,
    CASE c.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || c.oid::regclass::text,
    pg_has_role(c.relowner, 'USAGE'), k.convalidated,
    {COLUMNS.format("conkey", "conrelid")}, {COLUMNS.format("confkey", "confrelid")},
    {OPERATORS.format("conpfeqop")}, {OPERATORS.format("conppeqop")}
FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE k.confrelid = ANY (%s::oid[]) AND k.conparentid = 0 ORDER BY k.oid
"""  # noqa: S608
CHANGED_ROWS = """
SELECT pg_stat_get_xact_tuples_updated(o) + pg_stat_get_xact_tuples_deleted(o) FROM unnest(%s::oid[]) AS o
"""


class ForeignKeyConflict(JobFailed):
    """The restore would violate a foreign key by removing rows that other rows reference."""


@dataclass(frozen=True)
class ForeignKey:
    """A foreign key that references a restored table.

    `schema` and `table` name the referencing table, and `source` is that table for a FROM clause. `owned`
    means that the current role can drop the constraint. `operators` compare a referenced column with a
    referencing one, and `key_operators` compare two values of a referenced column.
    """

    name: str
    schema: str
    table: str
    source: str
    owned: bool
    validated: bool
    columns: list[str]
    referenced_columns: list[str]
    operators: list[str]
    key_operators: list[str]

    def same_key(self, one: str, other: str) -> sql.Composed:
        """Return the condition that two rows of the referenced table have the same key."""
        return _compare_columns(
            one, self.referenced_columns, self.key_operators, other, self.referenced_columns
        )

    def references(self, parent: str, child: str) -> sql.Composed:
        return _compare_columns(parent, self.referenced_columns, self.operators, child, self.columns)


def incoming_keys(session: Session, tables: Iterable[Table]) -> list[ForeignKey]:
    return [ForeignKey(*row) for row in session.execute(INCOMING, [[table.oid for table in tables]])]


def require_no_new_orphans(
    session: Session, key: ForeignKey, previous: sql.Composable, current: sql.Composable
) -> None:
    """Raise `ForeignKeyConflict` if the restore removes a row that a NOT VALID foreign key refers to.

    Referencing rows that already violated the key are ignored.
    """
    query = SQL("""
        SELECT count(*), min(ROW({columns})::text) FROM {child} AS child
        WHERE EXISTS (SELECT FROM {previous} AS parent WHERE {matches})
        AND NOT EXISTS (SELECT FROM {current} AS parent WHERE {matches})
    """).format(
        columns=SQL(", ").join(sql.Identifier("child", column) for column in key.columns),
        child=SQL(key.source),
        previous=previous,
        current=current,
        matches=key.references("parent", "child"),
    )
    ((count, example),) = session.execute(query)
    if count:
        detail = f"Key ({', '.join(key.columns)})={private(example)} would no longer exist."
        raise conflict_error(qualified_name((key.schema, key.table)), key.name, detail)


@contextmanager
def forbid_cascades(session: Session, tables: list[Table]) -> Iterator[None]:
    """Raise `ForeignKeyConflict` if ON DELETE or ON UPDATE actions change the given tables in the block.

    These are tables whose foreign keys cannot be suspended. The statistics counters show a change without any
    privilege on them.
    """
    oids = [[table.oid for table in tables]]
    if tables and session.execute("SHOW track_counts").fetchone() != ("on",):
        raise JobFailed(
            f"Table {qualified_name(tables[0].key)} belongs to another role and references a selected "
            "table. pgbr "
            "needs track_counts = on to verify that it stays unchanged."
        )
    before = session.execute(CHANGED_ROWS, oids).fetchall()
    yield
    for table, old, new in zip(tables, before, session.execute(CHANGED_ROWS, oids).fetchall(), strict=True):
        if new != old:
            raise ForeignKeyConflict(
                f"Rows of {qualified_name(table.key)} reference rows that would be removed, and its foreign "
                "key would delete or update them."
            )


def conflict_error(table: str, constraint: str, detail: str) -> ForeignKeyConflict:
    return ForeignKeyConflict(
        f'Rows of {table} would violate the foreign key "{constraint}". {detail}'.strip()
    )


def _compare_columns(
    left: str, lefts: list[str], operators: list[str], right: str, rights: list[str]
) -> sql.Composed:
    return SQL(" AND ").join(
        SQL("{} {} {}").format(sql.Identifier(left, one), SQL(operator), sql.Identifier(right, other))
        for one, operator, other in zip(lefts, operators, rights, strict=True)
    )
