"""Decide which sequences a repair advances: those that would hand out a value that it brings back."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

from psycopg import sql

from jobs.repair.rows.catalog import restricted_tables, same_text
from jobs.repair.rows.staging import Staged
from jobs.restore.tables import sequences
from jobs.restore.tables.journal import SequencePosition
from jobs.restore.tables.row_exchange import FORCED_ROW_SECURITY, suspended
from jobs.restore.target_server.sessions import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

# The sequences (s) that the columns (a) of some tables and their partitions own, or use in defaults (d).
COLUMN_SEQUENCES = """
FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum),
LATERAL (
    SELECT objid FROM pg_depend WHERE (classid, refclassid, refobjid, refobjsubid)
        = ('pg_class'::regclass, 'pg_class'::regclass, a.attrelid, a.attnum)
    UNION SELECT refobjid FROM pg_depend
    WHERE (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)
) AS used (oid) JOIN pg_class s USING (oid) JOIN pg_namespace n ON n.oid = s.relnamespace
WHERE a.attrelid IN (
    SELECT COALESCE(relid, root) FROM unnest(%s::oid[]) AS root LEFT JOIN pg_partition_tree(root) ON true)
AND a.attnum > 0 AND s.relkind = 'S'
"""
# Whether the column stores the sequence's numbers as they are. Without a default, a trigger may change them.
IS_PLAIN = """(a.atttypid IN (SELECT oid FROM pg_type WHERE typcategory = 'N')
    AND COALESCE(pg_get_expr(d.adbin, d.adrelid) ~ '^nextval[(][^()]*[)]$', a.attidentity <> ''))"""
COLUMNS = f"SELECT n.nspname::text, s.relname::text, a.attname::text, {IS_PLAIN} {COLUMN_SEQUENCES}"


def sequence_columns(session: Session, table_oid: int) -> dict[RelationKey, dict[str, bool]]:
    """Return, by sequence, the columns that it fills, and whether each stores its numbers as they are."""
    found: dict[RelationKey, dict[str, bool]] = defaultdict(dict)
    for schema, name, column, is_plain in session.execute(COLUMNS, [[table_oid]]):
        columns = found[schema, name]
        columns[column] = is_plain or columns.get(column, False)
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


def advancing_statement(session: Session, position: SequencePosition) -> str:
    """Return SQL for a user that advances a sequence, and does nothing once that has passed the position."""
    name = ".".join(map(quote_identifier, position.key))
    ((increment,),) = session.execute(sequences.INCREMENT, position.key)
    is_behind = f"last_value {'<=' if increment > 0 else '>='} {position.value}"
    return f"SELECT setval({sql.quote(name)}, {position.value}) FROM {name} WHERE {is_behind};"


def _returns_value(session: Session, staged: Staged, column: str, source: SequencePosition | None) -> bool:
    """Return whether the plan writes a value that the sequence has yet to pass on its way to `source`.

    Without `source`, the values cannot be compared with the sequence, so any counts.
    """
    if column not in staged.names:
        return False
    is_written = "pgbr_action = 'insert'"
    if column in staged.changed:
        is_written += f""" OR pgbr_action = 'update' AND pgbr_n IN (SELECT pgbr_n FROM {staged.old} o
            JOIN {staged.new} n USING (pgbr_n) WHERE NOT {same_text("o", "n", [column])})"""
    is_ahead = _is_ahead(session, column, source) if source else "true"
    query = f"SELECT FROM {staged.plan} WHERE pgbr_conflict IS NULL AND ({is_written}) AND {is_ahead} LIMIT 1"
    if not session.execute(query.encode()).rowcount:
        return False
    return source is None or not _repeats_numbers(session, staged, column, is_ahead)


def _is_ahead(session: Session, column: str, source: SequencePosition) -> str:
    """Return the condition that the column's value lies between the sequence's position and `source`."""
    (current,) = sequences.current_positions(session, [source])
    name = quote_identifier(column)
    is_between = f"{name} BETWEEN SYMMETRIC {current.value} AND {source.value}"
    return f"{is_between} AND {name} <> {current.value}" if current.is_called else is_between


def _repeats_numbers(session: Session, staged: Staged, column: str, is_ahead: str) -> bool:
    """Return whether other rows are ahead of the sequence too, as with the key (year, number)."""
    live = staged.live
    # An id must stay unique even in a key such as (id, created_at), which partitioning requires.
    if not live.key or live.key == [column] or column.lower() == "id" or staged.missing:
        return False
    query = f"""SELECT FROM {live.source} l WHERE {is_ahead}
        AND NOT EXISTS (SELECT FROM {staged.plan} p WHERE {live.same_key("l", "p")}) LIMIT 1"""
    with suspended(session, restricted_tables(session, [live.table]), FORCED_ROW_SECURITY):
        return bool(session.execute(query.encode()).rowcount)
