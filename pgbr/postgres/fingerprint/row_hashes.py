"""Queries that count and hash the rows of tables and read the positions of sequences."""

from __future__ import annotations

from typing import Any

from pgbr.postgres.client.connection.session import Session, decode_name
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.fingerprint.batch import RowQuery
from pgbr.postgres.fingerprint.definitions import dumped_ctes

# Rows are hashed as text, in a form that is the same in a restored copy. Columns are sorted by name, because
# a partition's column order can differ from its parent's. Generated columns are excluded, because a dump
# omits them. A sample is chosen by primary key or, if there is none, by the fixed-length columns, which are
# never stored out of line and so are cheap to read.
TABLES = """
    SELECT COALESCE(root.name, d.name), quote_ident(d.nspname) || '.' || quote_ident(d.relname),
        k.columns, COALESCE(k.key, k.short, k.columns), GREATEST(d.relpages, 0)
    FROM dumped d
    LEFT JOIN dumped root ON d.relispartition AND root.oid = pg_partition_root(d.oid)
    LEFT JOIN pg_index p ON p.indrelid = d.oid AND p.indisprimary
    CROSS JOIN LATERAL (
        SELECT string_agg(c.name, ', ' ORDER BY c.name) AS columns,
            string_agg(c.name, ', ' ORDER BY c.name) FILTER (WHERE c.attnum = ANY (p.indkey)) AS key,
            string_agg(c.name, ', ' ORDER BY c.name) FILTER (WHERE c.attlen > 0) AS short
        FROM (SELECT ('t.' || quote_ident(a.attname)) COLLATE "C" AS name, a.attnum, a.attlen
            FROM pg_attribute a
            WHERE a.attrelid = d.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '') AS c
    ) AS k
    WHERE d.relkind = 'r' AND d.with_rows
    ORDER BY d.relpages, d.oid"""
# Counting needs no columns.
TABLES_TO_COUNT = """
    SELECT COALESCE(root.name, d.name), quote_ident(d.nspname) || '.' || quote_ident(d.relname),
        NULL, NULL, GREATEST(d.relpages, 0)
    FROM dumped d LEFT JOIN dumped root ON d.relispartition AND root.oid = pg_partition_root(d.oid)
    WHERE d.relkind = 'r' AND d.with_rows
    ORDER BY d.relpages, d.oid"""
PARTITIONS = """
    SELECT d.name, root.name FROM dumped d JOIN dumped root ON root.oid = pg_partition_root(d.oid)
    WHERE d.relispartition AND d.relkind = 'r' AND d.with_rows"""
ANY_SEQUENCE = "SELECT 1 FROM pg_sequence LIMIT 1"
# A dumped table includes the sequences that it owns, even if the patterns exclude them. The sequence of an
# identity column is never dumped without its table.
SEQUENCES = """
    SELECT n.nspname || '.' || c.relname, quote_ident(n.nspname) || '.' || quote_ident(c.relname),
        s.seqincrement::text
    FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid IN (SELECT oid FROM dumped WHERE with_rows) AND NOT EXISTS (
        SELECT 1 FROM pg_depend o WHERE o.classid = 'pg_class'::regclass AND o.objid = c.oid
        AND o.deptype = 'i' AND o.refobjid NOT IN (SELECT oid FROM dumped)
    ) OR EXISTS (
        SELECT 1 FROM pg_depend o JOIN dumped d ON d.oid = o.refobjid
        WHERE o.classid = 'pg_class'::regclass AND o.objid = c.oid AND o.refclassid = 'pg_class'::regclass
        AND o.deptype IN ('a', 'i') AND d.with_rows)
    ORDER BY c.oid"""
COUNT = b"SELECT count(*)%s FROM ONLY %s AS t"
NEXT_VALUE = b"SELECT last_value::numeric + CASE WHEN is_called THEN %s ELSE 0 END, %s FROM %s"
# Avoid a cast to text, which the table's owner could have defined. Call only output functions, as pg_dump
# does.
HASH = b'hashtextextended(textin(record_out(ROW(%s))) COLLATE "C", 0)'


def table_queries(conn: Session, flags: DumpFlags, level: str) -> list[RowQuery]:
    """Return a count-and-hash query for each table, smallest first.

    The query for a partition is named after its root table, so names can repeat.
    """
    tables = TABLES_TO_COUNT if level == "counts" else TABLES
    return [
        RowQuery(decode_name(name), COUNT % (_hash_sum(level, columns, key), encode_name(table)), pages)
        for name, table, columns, key, pages in _query_dumped(conn, flags, tables)
    ]


def partition_roots(conn: Session, flags: DumpFlags) -> dict[str, str]:
    """Return the table toward which each partition's rows count."""
    return {decode_name(name): decode_name(root) for name, root in _query_dumped(conn, flags, PARTITIONS)}


def sequence_queries(conn: Session, flags: DumpFlags) -> list[RowQuery]:
    """Return a query for each sequence that yields its next value and its increment."""
    if not conn.execute(ANY_SEQUENCE).fetchone():
        return []
    return [
        RowQuery(decode_name(name), NEXT_VALUE % (encode_name(step), encode_name(step), encode_name(seq)))
        for name, seq, step in _query_dumped(conn, flags, SEQUENCES)
    ]


def _hash_sum(level: str, columns: Any, key: Any) -> bytes:
    if level == "counts":
        return b""
    total = b", sum(%s)" % (HASH % encode_name(columns or ""))
    if level == "full":
        return total
    return b"%s FILTER (WHERE %s & 63 = 0)" % (total, HASH % encode_name(key or ""))


def _query_dumped(conn: Session, flags: DumpFlags, query: str) -> list[tuple[Any, ...]]:
    text, values = dumped_ctes(flags)
    return conn.execute(f"WITH {text} {query}", values).fetchall()


def encode_name(text: Any) -> bytes:
    """Return a name as bytes. The server already sends bytes if the database encoding is SQL_ASCII."""
    return text if isinstance(text, bytes) else str(text).encode()
