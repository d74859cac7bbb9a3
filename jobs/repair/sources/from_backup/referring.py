"""Name the tables that may have lost rows or references together with the rows that a repair puts back.

A cascade is not the only way, because many ORMs delete the children themselves.
"""

from __future__ import annotations

from collections import defaultdict

from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.tables.catalog import Description, describe
from jobs.repair.engine.tables.links import referring_by_name, referring_tables
from jobs.repair.sources.from_backup.plan import RepairPlan
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import join_names

MAX_TABLES_NAMED = 100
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
    plan: RepairPlan,
    changes: Changes,
    *,
    needs_keys: bool,
    has_updates: bool,
) -> None:
    """Add the tables that refer to `live` to `changes`, with warnings.

    If the repair `has_updates`, it also restores the references in the selected tables.
    """
    selected = [table.live.table.oid for table in plan.tables]
    is_narrowed = bool(plan.narrowings)
    found: dict[str, list[str]] = defaultdict(list)

    def add(text: str, schema: str, name: str) -> None:
        """Keep apart the tables for which the whole repair would be refused."""
        tables = queries.find_tables(session, [(schema, name)]) if needs_keys else []
        if plan.dump.lacks((schema, name)):
            text = ABSENT
        elif not all(describe(session, table).key for table in tables):
            text = KEYLESS
        found[text].append(name_pattern(schema, name))

    for oid, schema, name, clears in referring_tables(session, live.table.oid, selected):
        is_cut = is_narrowed and oid == live.table.oid
        if clears and (is_cut or oid not in selected or not has_updates):
            found[CLEARED].append(name_pattern(schema, name))
            if not (is_cut or plan.dump.lacks((schema, name))):
                changes.clearing.append(name_pattern(schema, name))
        elif oid not in selected:
            add(MISSING_ROWS, schema, name)
        elif is_cut:
            found[ITSELF].append(name)
    for name in referring_by_name(session, live.table.oid, selected):
        add(UNDECLARED, live.table.schema, name)
    for text, names in found.items():
        changes.warnings.append(text.format(table=live.name, names=join_names(names, MAX_TABLES_NAMED)))
    offered = [*found[MISSING_ROWS], *changes.clearing]
    if not is_narrowed:  # A condition reaches another table only through a foreign key.
        offered += found[UNDECLARED]
    changes.referring.extend(name for name in dict.fromkeys(offered) if name not in changes.referring)
