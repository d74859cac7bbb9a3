"""Decide which sequences a repair advances: those that would hand out a value that it brings back."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

from jobs.repair.rows.staging import Staged
from jobs.restore.tables import sequences
from jobs.restore.tables.journal import SequencePosition
from jobs.restore.target_server.sessions import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import quote_identifier

# The sequences (s) that the columns (a) of some tables own, or that their defaults (d) use.
COLUMN_SEQUENCES = """
FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum),
LATERAL (
    SELECT objid FROM pg_depend WHERE (classid, refclassid, refobjid, refobjsubid)
        = ('pg_class'::regclass, 'pg_class'::regclass, a.attrelid, a.attnum)
    UNION SELECT refobjid FROM pg_depend
    WHERE (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)
) AS used (oid) JOIN pg_class s USING (oid) JOIN pg_namespace n ON n.oid = s.relnamespace
WHERE a.attrelid = ANY (%s::oid[]) AND a.attnum > 0 AND s.relkind = 'S'
"""
# Whether the column stores the sequence's numbers as they are.
IS_PLAIN = """(a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)
    AND COALESCE(pg_get_expr(d.adbin, d.adrelid) ~ '^nextval[(][^()]*[)]$', true))"""
COLUMNS = f"SELECT n.nspname::text, s.relname::text, a.attname::text, {IS_PLAIN} {COLUMN_SEQUENCES}"


def sequence_columns(session: Session, table_oid: int) -> dict[RelationKey, dict[str, bool]]:
    """Return, by sequence, the columns that it fills, and whether each stores its numbers as they are."""
    found: dict[RelationKey, dict[str, bool]] = defaultdict(dict)
    for schema, name, column, is_plain in session.execute(COLUMNS, [[table_oid]]):
        found[schema, name][column] = is_plain
    return found


def positions_to_reach(
    session: Session,
    tables: Sequence[Staged],
    positions: Sequence[SequencePosition],
    restarted: Collection[RelationKey] = (),
) -> list[SequencePosition]:
    """Return those of the source's `positions` to which a sequence must advance for the planned rows.

    The sequences that the mistake itself has `restarted` always advance. Any other may have been restarted on
    purpose, as invoice numbers are every year.
    """
    behind = {one.key: one for one in sequences.behind(session, positions)}
    needed = behind.keys() & set(restarted)
    for staged in tables if behind else ():
        for key, columns in sequence_columns(session, staged.live.table.oid).items():
            for column, is_plain in columns.items():
                if key in behind and _returns_value(
                    session, staged, column, behind[key] if is_plain else None
                ):
                    needed.add(key)
    return [position for key, position in behind.items() if key in needed]


def _returns_value(session: Session, staged: Staged, column: str, source: SequencePosition | None) -> bool:
    """Return whether the plan writes a value that the sequence has yet to pass on its way to `source`.

    Without `source`, the values cannot be compared with the sequence, so any counts.
    """
    if column not in staged.names:
        return False
    is_updated = column in staged.changed
    actions = "'insert', 'update'" if is_updated else "'insert'"
    conditions = [f"pgbr_action IN ({actions})", "pgbr_conflict IS NULL"]
    if source is not None:
        (current,) = sequences.current_positions(session, [source])
        name = quote_identifier(column)
        conditions.append(f"{name} BETWEEN SYMMETRIC {current.value} AND {source.value}")
        if current.is_called:
            conditions.append(f"{name} <> {current.value}")
    query = f"SELECT FROM {staged.plan} WHERE {' AND '.join(conditions)} LIMIT 1"
    return bool(session.execute(query.encode()).rowcount)
