"""Splitting the successive versions of a set's rows into each selected transaction's own change.

The two recovered states show a row's first and last version. If several transactions wrote to it, the
versions in between come from the WAL, and the server of the later state prints them.

The table "parts" has the steps of one selected transaction for one row. Its `origin` is as in the file
"commits" of `jobs.repair.engine.model.changes`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from psycopg import sql

from jobs.pitr.recovery.route_records import find_start
from jobs.repair.decoding import composites
from jobs.repair.engine.model.changes import ChangedColumn, Side, TableChanges
from jobs.repair.sources.from_transaction import copying, versions
from jobs.repair.sources.from_transaction.logged_rows import Layout, LoggedRows
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.wal.waldump import UnreadableWal
from pgbr.postgres.wal.walker import file_key

# A row that one transaction both inserted and deleted has no part.
PARTS = """
UPDATE followed_rows SET is_interleaved = true WHERE head - '0/0' IN (SELECT unnest({interleaved}::bigint[]))
    OR head IN (SELECT lsn FROM steps WHERE file = ANY ({new_files}) AND old IS NOT NULL);
CREATE UNLOGGED TABLE parts AS
SELECT (first.lsn - '0/0')::bigint AS number, (head - '0/0')::bigint AS row_number,
    commit_lsn, root, is_interleaved,
    CASE WHEN is_interleaved OR count(*) OVER (PARTITION BY head) > 1 THEN 'wal' ELSE 'states' END AS origin,
    CASE WHEN first.old IS NOT NULL THEN (first.lsn - '0/0')::bigint END AS old_lsn,
    CASE WHEN last.new IS NOT NULL THEN (coalesce(last.new_lsn, last.lsn) - '0/0')::bigint END AS new_lsn
FROM (
    SELECT head, commit_lsn, min(lsn) AS first_lsn, max(lsn) AS last_lsn
    FROM members JOIN steps USING (lsn) JOIN commits USING (xid) WHERE is_selected GROUP BY head, commit_lsn
) AS ends JOIN followed_rows USING (head) JOIN steps first ON first.lsn = first_lsn
JOIN steps last ON last.lsn = last_lsn JOIN files ON files.file = first.file
WHERE first.file = ANY ({files}) AND (first.old IS NOT NULL OR last.new IS NOT NULL);
CREATE INDEX ON parts (root);
ANALYZE parts;
INSERT INTO wanted SELECT number, row_number, lsn, is_new, part FROM parts,
    LATERAL (VALUES (old_lsn, false, 'own_old'), (new_lsn, true, 'own_new')) AS sides (lsn, is_new, part)
WHERE origin = 'wal' AND lsn IS NOT NULL
"""
LAYOUT = """
SELECT oid::bigint, coalesce(pg_relation_filenode(reltoastrelid), 0)::bigint, ARRAY(
    SELECT ARRAY[attlen, CASE attalign WHEN 'c' THEN 1 WHEN 's' THEN 2 WHEN 'i' THEN 4 ELSE 8 END]
    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum), reltype::bigint
FROM pg_class c WHERE oid = ANY (%s::oid[])
"""
MARK_UNREAD = """
UPDATE parts SET origin = 'unread', number = row_number
WHERE row_number IN (
    SELECT row_number FROM wanted LEFT JOIN versions USING (lsn, is_new) WHERE content IS NULL);
DELETE FROM wanted WHERE row_number IN (SELECT row_number FROM parts WHERE origin = 'unread')
"""
COPY_COMMITS = """
COPY (SELECT number, row_number, max(commit_lsn), is_interleaved, origin FROM parts WHERE root = {root}
    GROUP BY number, row_number, is_interleaved, origin) TO {path}
"""
# These two are templates for `copying.copy_rows`. OFFSET keeps the function from running for each column.
COPY_VERSIONS = """
COPY (
    SELECT w.number%1$s FROM wanted w JOIN versions v USING (lsn, is_new),
        LATERAL (SELECT as_row(v.content, NULL::%2$s) AS value OFFSET 0) r, LATERAL (SELECT (r.value).*) t
    WHERE v.relation = {relation} AND v.is_new = {is_new}
) TO %5$L (ENCODING %6$L)
"""
COPY_ONE_ROW = """
COPY (SELECT ''%1$s FROM (SELECT (as_row(decode('{content}', 'hex'), NULL::%2$s)).*) t)
TO %5$L (ENCODING %6$L)
"""
ADDED_BY_WRITER = """
SELECT FROM pg_attribute a JOIN commits ON commits.xid = a.xmin::text::bigint JOIN parts USING (commit_lsn)
WHERE attrelid = root AND root = %s AND attnum = %s LIMIT 1
"""
FILLED_AFTERWARDS = """
SELECT FROM pg_attribute a JOIN pg_attribute leaf USING (attname) JOIN parts ON root = a.attrelid
WHERE root = %s AND a.attnum = %s AND leaf.attrelid = %s AND new_lsn IS NULL
AND (a.atthasdef OR a.attnotnull) AND NOT leaf.atthasmissing LIMIT 1
"""


def find_parts(
    session: Session, files: Iterable[str], interleaved: Iterable[int], new: Iterable[str]
) -> set[int]:
    """Create "parts", and return the OIDs of their tables.

    `interleaved` has the numbers of the rows that other transactions are known to have changed too.
    The earlier state lacks the files in `new`. Any row that a step finds there was written after that state.
    """
    session.execute(
        sql.SQL(PARTS).format(files=list(files), interleaved=list(interleaved), new_files=list(new))
    )
    return {root for (root,) in session.execute("SELECT DISTINCT root::bigint FROM parts")}


def load_versions(session: Session, wal: LoggedRows, relations: Mapping[str, int], spool: Path) -> None:
    """Fill "versions" from the WAL, and mark the rows that lack one. `relations` has each file's OID."""
    ((first_lsn,),) = session.execute("SELECT min(lsn) FROM wanted")
    if first_lsn is None:
        return
    described = {oid: rest for oid, *rest in session.execute(LAYOUT, [list(relations.values())])}
    layouts = {}
    for file, oid in relations.items():
        database_oid, filenode = map(int, file.split("/"))
        toast_filenode, shapes, row_type = described[oid]
        key = file_key(database_oid, filenode)
        layouts[key] = Layout(oid, row_type, shapes, file_key(database_oid, toast_filenode))
    # The replay has succeeded, so the other rows can still be reverted.
    with suppress(UnreadableWal), session.transaction():
        start_lsn = find_start(wal.route, first_lsn, wal.folder, wal.control)
        versions.load(session, wal, start_lsn, layouts, spool)
    session.execute(MARK_UNREAD)


def copy_versions(session: Session, table: TableChanges, relation: int, side: Side, spool: Path) -> None:
    template = COPY_VERSIONS.format(relation=relation, is_new=side == "new")
    copying.copy_rows(session, template, table, relation, spool)


def copy_commits(session: Session, root: int, spool: Path) -> None:
    session.execute(sql.SQL(COPY_COMMITS).format(root=root, path=str(spool)))


def add_later_columns(
    session: Session, table: TableChanges, columns: list[ChangedColumn], relation: int, old: Path, spool: Path
) -> None:
    """Add the columns that were created between the commits to a table and to its file of `old` rows.

    `columns` are those that it has after the commits. The rows get the values that ADD COLUMN gave them,
    which a selected transaction may then have changed.
    """
    added = [one for one in columns if one not in table.columns]
    if not added:
        return
    for column in added:
        _refuse_own_column(session, table, column)
        _refuse_later_default(session, table, column, relation)
    ((_, _, _, row_type),) = session.execute(LAYOUT, [[relation]])
    content = composites.as_composite(row_type, composites.ROW_WITHOUT_COLUMNS)
    only_added = TableChanges(table.key, added, oid=table.oid)
    copying.copy_rows(session, COPY_ONE_ROW.format(content=content.hex()), only_added, relation, spool)
    ending = spool.read_bytes()
    longer = old.with_suffix(".longer")
    old.touch()
    with old.open("rb") as lines, longer.open("wb") as output:
        output.writelines(line.removesuffix(b"\n") + ending for line in lines)
    longer.rename(old)
    table.columns.extend(added)


def _refuse_own_column(session: Session, table: TableChanges, column: ChangedColumn) -> None:
    """On its own, such a transaction is reverted without that column. The later ones are reverted with it."""
    if session.execute(ADDED_BY_WRITER, [table.oid, column.number]).rowcount:
        raise JobFailed(
            f'One of the transactions added the column "{column.name}" to {qualified_name(table.key)} and '
            "changed its rows, so it can be reverted only on its own. Revert the later ones first."
        )


def _refuse_later_default(
    session: Session, table: TableChanges, column: ChangedColumn, relation: int
) -> None:
    """A row that was deleted before ADD COLUMN needs the default, and one that was deleted after it NULL."""
    if session.execute(FILLED_AFTERWARDS, [table.oid, column.number, relation]).rowcount:
        raise JobFailed(
            f'The column "{column.name}" was added to {qualified_name(table.key)} between the transactions, '
            "and got a default or NOT NULL afterwards. Split them at that migration. "
            "Revert the later ones first."
        )
