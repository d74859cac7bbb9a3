"""Count the rows that a table restore removes or overwrites, and word the result."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import psycopg
from psycopg import sql

from jobs.restore.tables.move_rows import LiveTable
from jobs.restore.tables.row_exchange import FORCED_ROW_SECURITY, suspended
from jobs.runtime.finding import LaterRows
from jobs.target.tables.journal import Journal
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names, pluralize

SQL = sql.SQL
REPAIR_ADVICE = (
    "To bring back deleted rows or old values and keep the later rows, use Repair instead. That does not "
    "help if a table was dropped, or if new rows have taken the old keys."
)
COUNTED_LATER = "The job's result states the number."
WHY_OVERWRITTEN = "Each was either updated later, or is a new row with the key of an old one."
# The primary key, or else a unique index on NOT NULL columns. A dump has no values of generated columns.
KEY = """
SELECT array_agg(a.attname::text) FROM pg_index i
LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])
WHERE i.indrelid = %s AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL
GROUP BY i.indexrelid, i.indisprimary HAVING bool_and(a.attnotnull AND a.attgenerated = '')
ORDER BY NOT i.indisprimary, i.indexrelid LIMIT 1
"""
# Arrays use the equality of their element type, even if its operator is not on the search_path.
BY_KEY = """
SELECT count(*) FILTER (WHERE old.content IS NULL), count(*) FILTER (WHERE old.content <> now.content)
FROM (SELECT {keys}, hashtextextended(ROW({columns})::text, 0) AS content FROM {now} AS t) AS now
LEFT JOIN (SELECT {keys}, hashtextextended(ROW({columns})::text, 0) AS content FROM {old} AS t) AS old
USING ({aliases})
"""
BY_ROW = """
SELECT COALESCE(sum(surplus), 0), 0 FROM (SELECT sum(side) AS surplus FROM (
    SELECT ROW({columns})::text COLLATE "C" AS content, 1 AS side FROM {now} AS now
    UNION ALL SELECT ROW({columns})::text COLLATE "C", -1 FROM {old} AS old
) AS sides GROUP BY content) AS groups WHERE surplus > 0
"""


@dataclass(frozen=True)
class RemovedRows:
    """The rows of a table that the source lacks. Without a key, a changed row is one of them.

    `overwritten` counts the rows whose key the source has, but with other values.
    """

    table: RelationKey
    count: int
    by_key: bool
    overwritten: int

    def __str__(self) -> str:
        how = "" if self.by_key else " (changed rows count too, because it has no key)"
        return f"{self.count:,} from {qualified_name(self.table)}{how}"


def count_before(session: Session, live: LiveTable, staged: RelationKey) -> RemovedRows:
    """Count the live rows that are not among the source's, which are in the table `staged`."""
    return _count(session, live, _replaced_rows(live), live.typed_subquery(staged))


def warnings_after(session: Session, journal: Journal) -> Iterator[str]:
    """Warn of removed and overwritten rows. Call this before the commit, while the restore has its locks."""
    try:
        with session.transaction(force_rollback=True):
            counts = list(_count_after(session, journal))
    except psycopg.DatabaseError:
        if session.broken:
            raise
        yield "The later rows that the restore removed could not be counted. Undo brings them back."
        return
    if removed := [one for one in counts if one.count]:
        yield (
            f"The restore removed {_total(removed)} that the source lacks: "
            f"{format_names(map(str, removed))}. To get them back, undo the restore. Repair brings back "
            "deleted rows and keeps the later ones."
        )
    if overwritten := sum(one.overwritten for one in counts):
        yield (
            f"The restore overwrote {pluralize(overwritten, 'row')}: {_overwritten_tables(counts)}. "
            f"{WHY_OVERWRITTEN} Undo brings them back, but also removes the restored rows."
        )


def counted_findings(counts: list[RemovedRows]) -> list[LaterRows]:
    found = []
    if removed := [one for one in counts if one.count]:
        detail = f"The backup lacks these rows: {format_names(map(str, removed))}."
        found.append(LaterRows("warn", f"{_total(removed)} will be removed", detail, REPAIR_ADVICE))
    if overwritten := sum(one.overwritten for one in counts):
        title = f"{pluralize(overwritten, 'row')} will be overwritten"
        detail = f"The backup has other values for {_overwritten_tables(counts)}. {WHY_OVERWRITTEN}"
        found.append(LaterRows("warn", title, detail, REPAIR_ADVICE))
    return found


def uncounted_finding(where: str, detail: str) -> LaterRows:
    """Return the warning for the tables or the database `where`. `detail` says why there is no number."""
    title = f"Any later rows will be removed from {where}, and pgbr cannot tell yet how many"
    return LaterRows("warn", title, f"Later updates are overwritten too. {detail}", REPAIR_ADVICE)


def _total(removed: list[RemovedRows]) -> str:
    return pluralize(sum(one.count for one in removed), "later row")


def _overwritten_tables(counts: list[RemovedRows]) -> str:
    affected = [one for one in counts if one.overwritten]
    return format_names(f"{one.overwritten:,} in {qualified_name(one.table)}" for one in affected)


def _count_after(session: Session, journal: Journal) -> Iterator[RemovedRows]:
    for table in journal.tables:
        if not table.created and (live := LiveTable.find(session, table)):
            previous = live.typed_subquery(journal.undo_table(table))
            with suspended(session, [live.table], FORCED_ROW_SECURITY):
                removed = _count(session, live, previous, _replaced_rows(live))
            yield removed


def _replaced_rows(live: LiveTable) -> sql.Composed:
    oids = sql.Literal([leaf.oid for leaf in live.leaves])
    return SQL("(SELECT * FROM {} WHERE tableoid = ANY ({}::oid[]))").format(live.source, oids)


def _count(session: Session, live: LiveTable, now: sql.Composable, old: sql.Composable) -> RemovedRows:
    (key,) = session.execute(KEY, [live.table.oid]).fetchone() or ([],)
    keys = []
    aliases = []
    for number, name in enumerate(key):
        alias = sql.Identifier(f"key_{number}")
        keys.append(SQL("ARRAY[{}] AS {}").format(sql.Identifier(name), alias))
        aliases.append(alias)
    columns = SQL(", ").join(sql.Identifier(column.name) for column in live.stored_columns)
    query = SQL(BY_KEY if key else BY_ROW).format(
        now=now, old=old, columns=columns, keys=SQL(", ").join(keys), aliases=SQL(", ").join(aliases)
    )
    ((count, overwritten),) = session.execute(query)
    return RemovedRows(live.table.key, int(count), bool(key), overwritten)
