"""The sizes of the tables that a dump will read, and detection of patterns that match nothing."""

from __future__ import annotations

from jobs.pgtools.connection.session import Session, read_only_transaction
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.progress import LARGE_OBJECTS
from jobs.pgtools.dump.selection import (
    FROM,
    Condition,
    match_extension,
    match_schema,
    match_table,
    relations_with_rows,
)
from jobs.pgtools.errors import QueryFailed, UnmatchedPattern

SIZE = "pg_catalog.pg_table_size(c.oid)"
# pg_table_size needs a share lock on the table. This estimate from the last VACUUM or ANALYZE does not.
ESTIMATE = """pg_catalog.current_setting('block_size')::bigint * (GREATEST(c.relpages, 0) + COALESCE(
    (SELECT GREATEST(t.relpages, 0) FROM pg_catalog.pg_class t WHERE t.oid = c.reltoastrelid), 0))"""
LARGE_OBJECT_SIZE = "SELECT pg_catalog.pg_table_size('pg_catalog.pg_largeobject')"
PATTERN_FIELDS = (
    ("schemas", "schema"),
    ("tables", "table"),
    ("extensions", "extension"),
    ("exclude_schemas", "schema"),
    ("exclude_tables", "table"),
    ("exclude_table_data", "table"),
    ("exclude_extensions", "extension"),
)
KINDS = "'r', 'p', 'v', 'm', 'f', 'S'"


def table_sizes(conn: Session, flags: DumpFlags) -> dict[str, int]:
    """Return the size in bytes (heap and TOAST) of each table whose rows would be dumped.

    The keys are "schema.table", as pg_dump logs them. Large objects, if dumped, are one entry under
    `LARGE_OBJECTS`. If any table is locked exclusively, all sizes are estimates. Raise `QueryFailed` on a
    database error.
    """
    try:
        return _measure(conn, flags, SIZE)
    except QueryFailed:
        return _measure(conn, flags, ESTIMATE)


def _measure(conn: Session, flags: DumpFlags, size: str) -> dict[str, int]:
    where, values = relations_with_rows(flags)
    query = f"SELECT n.nspname || '.' || c.relname, {size} {FROM} WHERE c.relkind = 'r' AND {where}"
    with read_only_transaction(conn, lock_seconds=2):
        found = {name: int(bytes_ or 0) for name, bytes_ in conn.execute(query, values)}
        if flags.dumps_large_objects():
            row = conn.execute(LARGE_OBJECT_SIZE).fetchone()
            if row is not None and row[0]:
                found[LARGE_OBJECTS] = int(row[0])
    return found


def unmatched_patterns(conn: Session, flags: DumpFlags) -> list[tuple[str, str]]:
    """Return (option name, pattern) for each dump pattern that matches nothing in the database.

    pg_dump silently ignores an unmatched exclusion, so a misspelled one dumps what it was meant to exclude.
    Raise `QueryFailed` on a database error.
    """
    with read_only_transaction(conn):
        return [
            (name, pattern)
            for name, kind in PATTERN_FIELDS
            for pattern in getattr(flags, name)
            if conn.execute(*_match_query(kind, pattern)).fetchone() is None
        ]


def require_matches(conn: Session, flags: DumpFlags) -> list[str]:
    """Raise `UnmatchedPattern` if a pattern for objects to include matches nothing.

    Return a warning for each exclusion pattern that matches nothing.
    """
    missing = unmatched_patterns(conn, flags)
    inclusions = [f"{name} {pattern!r}" for name, pattern in missing if not name.startswith("exclude")]
    if inclusions:
        raise UnmatchedPattern(
            f'In database "{conn.info.dbname}" nothing matches {", ".join(inclusions)}. '
            "Correct the pattern; names with upper-case letters need double quotes in it."
        )
    return [f"{name} {pattern!r} matches nothing, so it left nothing out." for name, pattern in missing]


def _match_query(kind: str, pattern: str) -> Condition:
    sources = {
        "extension": (match_extension, "FROM pg_catalog.pg_extension e WHERE"),
        "schema": (match_schema, "FROM pg_catalog.pg_namespace n WHERE"),
        "table": (match_table, f"{FROM} WHERE c.relkind IN ({KINDS}) AND"),
    }
    condition, source = sources[kind]
    where, values = condition(pattern)
    return f"SELECT 1 {source} {where}", values
