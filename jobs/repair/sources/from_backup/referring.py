"""Name the tables that may have lost rows or references together with the rows that a repair puts back.

A cascade is not the only way, because many ORMs delete the children themselves.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection

from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.tables.catalog import REFERS_BY_NAME, ROOT, Description, describe
from jobs.repair.engine.tables.column_names import name_pattern
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.restore.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.util.text import join_names

# ruff: noqa: S608  the queries are built from constants

MAX_TABLES_NAMED = 100
# The tables that refer to a table directly or through others, and whether a DELETE only clears that.
REFERRING = f"""
WITH RECURSIVE keys AS (
    SELECT {ROOT.format("conrelid")} AS child, {ROOT.format("confrelid")} AS parent,
        confdeltype IN ('n', 'd') AS clears
    FROM pg_constraint WHERE contype = 'f'
), reached (id, clears) AS (
    SELECT child, clears FROM keys WHERE parent = %(oid)s::oid
    UNION SELECT child, keys.clears FROM reached JOIN keys ON parent = id
    WHERE NOT reached.clears AND id <> ALL (%(selected)s::oid[]))
SELECT id::bigint, nspname::text, relname::text, clears FROM reached JOIN pg_class c ON c.oid = id
JOIN pg_namespace n ON n.oid = relnamespace ORDER BY 2, 3
"""
BY_NAME = f"""
SELECT DISTINCT c.relname::text FROM pg_class t JOIN pg_class c USING (relnamespace)
JOIN pg_attribute ON attrelid = c.oid
WHERE t.oid = %(oid)s::oid AND c.oid <> ALL (%(selected)s::oid[]) AND c.relkind IN ('r', 'p')
AND NOT c.relispartition AND {is_not_undo("c.relname")} AND {REFERS_BY_NAME}
ORDER BY 1
"""
MISSING_ROWS = (
    "These tables refer to {table}, but are not selected: {names}. If their rows were deleted too, by a "
    "cascade or by the application, add them to `--table`."
)
CLEARED = (
    "Deleting rows of {table} also changes these tables through ON DELETE SET NULL or SET DEFAULT: {names}. "
    "Restore their references afterwards with `--column`."
)
UNDECLARED = (
    "Judging by their columns' names, these tables refer to {table} without a foreign key: {names}. If their "
    "rows were deleted too, add them to `--table`."
)
ABSENT = (
    "These tables refer to {table}, but the backup does not have them: {names}. If their rows were deleted "
    "too, use a source that includes them."
)
KEYLESS = (
    "These tables refer to {table}, but have no key: {names}. If their rows were deleted too, add them to "
    "`--table`, and add `--until now --only deleted`."
)
ITSELF = (
    "{table} refers to itself, and `--where` does not select the rows that refer to the matching ones. To "
    "include them, omit it, or repeat the repair with a condition on the referring column."
)


def add_referring(
    session: Session,
    live: Description,
    selected: Collection[int],
    changes: Changes,
    dump: DumpedTables,
    *,
    needs_keys: bool,
    is_narrowed: bool,
    has_updates: bool,
) -> None:
    """Add the tables that refer to `live` to `changes`, with warnings.

    `selected` has the OIDs of the repair's tables. If it `has_updates`, it restores their references too.
    """
    parameters = {"oid": live.table.oid, "selected": list(selected)}
    found: dict[str, list[str]] = defaultdict(list)

    def add(text: str, schema: str, name: str) -> None:
        """Keep apart the tables for which the whole repair would be refused."""
        tables = queries.find_tables(session, [(schema, name)]) if needs_keys else []
        if dump.lacks((schema, name)):
            text = ABSENT
        elif not all(describe(session, table).key for table in tables):
            text = KEYLESS
        found[text].append(name_pattern(schema, name))

    for oid, schema, name, clears in session.execute(REFERRING, parameters):
        is_cut = is_narrowed and oid == live.table.oid
        if clears and (is_cut or oid not in selected or not has_updates):
            found[CLEARED].append(name_pattern(schema, name))
        elif oid not in selected:
            add(MISSING_ROWS, schema, name)
        elif is_cut:
            found[ITSELF].append(name)
    for (name,) in session.execute(BY_NAME, parameters):
        add(UNDECLARED, live.table.schema, name)
    for text, names in found.items():
        changes.warnings.append(text.format(table=live.name, names=join_names(names, MAX_TABLES_NAMED)))
    offered = found[MISSING_ROWS]
    if not is_narrowed:  # A condition reaches another table only through a foreign key.
        offered += found[UNDECLARED]
    changes.referring.extend(name for name in offered if name not in changes.referring)
