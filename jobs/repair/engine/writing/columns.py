"""Creating dropped columns again, and removing them when that is undone."""

from __future__ import annotations

import re
from collections.abc import Iterator

from jobs.repair.engine.staging.staged import Staged, has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.errors import attempt
from jobs.risks.found import FoundRisk
from jobs.target.tables.foreign_keys import incoming_keys
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, quote_identifier

# What DROP COLUMN removes without asking, apart from NOT NULL and what a partition gets from its parent.
DEFINITIONS = """
WITH columns AS (
    SELECT *, attrelid = %(oid)s::oid AS is_root FROM pg_attribute WHERE attname = %(name)s
    AND attrelid IN (SELECT %(oid)s::oid UNION SELECT relid FROM pg_partition_tree(%(oid)s::oid))
)
SELECT concat('the ', o.type, ' ', o.identity), md5(concat(pg_get_expr(adbin, adrelid), conbin))
FROM columns JOIN pg_depend d
    ON (refclassid, refobjid, refobjsubid, deptype) = ('pg_class'::regclass, attrelid, attnum, 'a')
LEFT JOIN pg_constraint k ON classid = 'pg_constraint'::regclass AND k.oid = objid
LEFT JOIN pg_attrdef f ON classid = 'pg_attrdef'::regclass AND f.oid = objid,
pg_identify_object(classid, objid, 0) o
WHERE contype IS DISTINCT FROM 'n' AND conislocal IS NOT FALSE AND (is_root OR f.oid IS NULL)
AND NOT EXISTS (SELECT FROM pg_depend p WHERE (p.classid, p.objid, p.deptype) = (d.classid, d.objid, 'P'))
UNION ALL SELECT 'the privileges on ' || o.identity, md5(concat(attacl))
FROM columns, pg_identify_object('pg_class'::regclass, attrelid, attnum) o WHERE is_root OR attacl IS NOT NULL
"""
REQUIRES_VALUES = re.compile(r"ALTER TABLE .* (SET NOT NULL$|ADD GENERATED )", re.DOTALL)
KEY_NAME = re.compile(r"ADD CONSTRAINT (.+) FOREIGN KEY ")


def add_missing(session: Session, staged: Staged) -> None:
    for column in staged.columns[len(staged.live.columns) :]:
        definition = f"{quote_identifier(column.name)} {column.type}{column.collate}"
        session.execute(f"ALTER TABLE {staged.live.quoted} ADD COLUMN {definition}")


def complete_added(session: Session, staged: Staged) -> Iterator[FoundRisk]:
    """Restore the defaults, constraints and indexes of the added columns, and yield those that fail."""
    statements = [one for column in staged.missing for one in column.statements]
    for statement in dict.fromkeys([*statements, *_removed_by_undo(session, staged)]):
        if reason := attempt(session, statement):
            message = f"This statement for an added column failed ({reason}): {statement.strip()}"
            yield FoundRisk("incomplete-column", message, [staged.live.name])


def _removed_by_undo(session: Session, staged: Staged) -> Iterator[str]:
    """Yield the statements that `allow_nulls` took back, for the columns that the Undo then had to keep."""
    for column in staged.changes.dropped:
        if column.name not in staged.loosened:
            continue
        keys = catalog.references(session, [staged.live.table])
        for statement in column.statements:
            name = KEY_NAME.search(statement)
            is_lost_key = name and all(key.name != name[1].strip('"') for key in keys)
            if is_lost_key or REQUIRES_VALUES.match(statement):
                yield statement


def allow_nulls(session: Session, staged: Staged) -> None:
    """Let an Undo empty the columns that the repair added, by removing what it restored with them."""
    table, dropped = staged.live.table, staged.changes.dropped
    added = {column.name for column in dropped} - {column.name for column in staged.missing}
    restored = "\n".join(statement for column in dropped for statement in column.statements)
    if not added:
        return
    for key in incoming_keys(session, [table]):
        if added.intersection(key.referenced_columns) and key.name in restored:
            session.execute(f"ALTER TABLE {key.source} DROP CONSTRAINT {quote_identifier(key.name)}")
    for name in map(quote_identifier, added):
        for attribute in ("IDENTITY IF EXISTS", "NOT NULL"):
            session.execute(f"ALTER TABLE {staged.live.quoted} ALTER {name} DROP {attribute}")
    staged.live = catalog.describe(session, table)


def read_definitions(session: Session, staged: Staged, column: str) -> dict[str, str]:
    """Return a digest of each object that would be dropped with a column, by its description."""
    return dict(session.execute(DEFINITIONS, {"oid": staged.live.table.oid, "name": column}).fetchall())


def drop_emptied(session: Session, staged: Staged, restored: dict[str, str] | None) -> Iterator[str]:
    """Drop the columns that the repair added, unless they have later values or definitions. Yield warnings.

    `restored` are the definitions that the repair gave them. Journals of 1.5.0 and earlier have none.
    """
    for column in staged.changes.dropped:
        name, table = quote_identifier(column.name), staged.live.quoted
        statement = f"ALTER TABLE {table} DROP COLUMN {name}"
        current = read_definitions(session, staged, column.name)
        if has_rows(session, f"{table} WHERE num_nulls({name}) = 0"):
            reason = "it has values that were written later"
        elif restored and (later := [one for one in current if current[one] != restored.get(one)]):
            reason = f"Redo would lose the later changes to {format_names(later)}"
        else:
            reason = attempt(session, statement)
        if reason:
            staged.loosened.append(column.name)
            yield (
                f"The column {column.name} of {staged.live.name} was kept, because {reason}. It lacks the "
                "repaired values, accepts NULL, and has lost any identity and foreign keys to it. To drop "
                f"it, run: {statement}"
            )
