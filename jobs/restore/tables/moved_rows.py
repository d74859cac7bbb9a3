"""Find the rows that restoring a partition would double, because they have moved to another one since.

A partitioned table's key includes its partitioning columns, so PostgreSQL allows the same ID twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from psycopg import sql

from jobs.restore.tables.move_rows import LiveTable
from jobs.risks.found import FoundRisk
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names, pluralize

# A partition's root, and the columns of its primary key that no move changes, if one of them is generated.
ID_COLUMNS = """
SELECT indrelid::bigint, array_agg(attname::text) FROM pg_index
JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey[:indnkeyatts - 1])
WHERE indisprimary AND indrelid = NULLIF(pg_partition_root(%(oid)s::oid), %(oid)s::oid)
AND has_table_privilege(indrelid, 'SELECT') AND attname NOT IN (
    SELECT a.attname FROM pg_partition_tree(indrelid) JOIN pg_partitioned_table ON partrelid = relid
    JOIN pg_attribute a ON a.attrelid = relid AND a.attnum = ANY (partattrs))
GROUP BY indrelid HAVING bool_or(atthasdef OR attidentity <> '')
"""
DOUBLED = """
SELECT count(*) FROM (SELECT {ids} FROM {table} EXCEPT {previous}) AS returning_rows
WHERE ({ids}) IN (SELECT {ids} FROM {root} WHERE tableoid <> ALL ({replaced}::oid[]))
"""


def doubled_row_risks(
    session: Session, tables: Sequence[tuple[LiveTable, sql.Composed | None]]
) -> Iterator[FoundRisk]:
    """Yield a risk if an ID that has returned to one of the `tables` is also in a partition outside them.

    Each table comes with a subquery for its previous rows, or None if it was created.
    """
    replaced = [leaf.oid for live, _ in tables for leaf in live.leaves]
    doubled = {}
    for live, previous in tables:
        for root_oid, names in session.execute(ID_COLUMNS, {"oid": live.table.oid}).fetchall():
            (root,) = queries.tables_by_oid(session, [root_oid])
            ids = sql.SQL(", ").join(map(sql.Identifier, names))
            earlier = sql.SQL("SELECT {} FROM {} AS previous WHERE {}").format(
                ids, previous or live.source, previous is not None
            )
            query = sql.SQL(DOUBLED).format(
                ids=ids, table=live.source, previous=earlier, root=root.identifier, replaced=replaced
            )
            ((rows,),) = session.execute(query)
            if rows:
                doubled[qualified_name(live.table.key)] = rows
    if doubled:
        total = sum(doubled.values())
        message = (
            f"{pluralize(total, 'row')} of {format_names(doubled)} would exist twice, because the same ID is "
            "in another partition now."
        )
        yield FoundRisk("moved-rows", message, sorted(doubled), total)


def lost_partition_risks(filled: Sequence[RelationKey], tables: Sequence[LiveTable]) -> Iterator[FoundRisk]:
    """Yield a risk if an Undo or Redo has rows from partitions that the live `tables` no longer have."""
    leaves: set[RelationKey] = set()
    for live in tables:
        leaves.update(leaf.key for leaf in live.leaves)
    if lost := [qualified_name(key) for key in filled if key not in leaves]:
        message = (
            f"The rows that were kept from {format_names(lost)} would go to another partition, because that "
            "one was detached, dropped or renamed since."
        )
        yield FoundRisk("moved-rows", message, lost, remedy="Attach the partition again under its old name.")
