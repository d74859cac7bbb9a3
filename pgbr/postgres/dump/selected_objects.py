"""The objects that pg_dump selects for given options, their sizes, and patterns that match nothing.

A `Condition` is SQL text with its parameters. The conditions use the aliases `c` (pg_class) and `n`
(pg_namespace). They follow pg_dump's selectDumpableTable and expand_table_name_patterns: table patterns
override schema patterns, exclusions are applied last, and an unqualified pattern matches what is visible in
the session's search_path. The table patterns also cover `DumpFlags.children`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pgbr.postgres.client.connection.session import (
    Session,
    decode_name,
    name_bytes,
    read_only_transaction,
    read_rows,
)
from pgbr.postgres.client.errors import QueryFailed, UnmatchedPattern
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.dump.flags import Child, DumpFlags
from pgbr.postgres.dump.progress import LARGE_OBJECTS
from pgbr.postgres.dumpfiles.patterns import to_regexes

Condition = tuple[str, list[str]]

QUALIFIED_NAME = name_bytes("n.nspname || '.' || c.relname")
FROM = "FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace"
# This replaces pg_table_is_visible, which depends on search_path. pgbr's queries run with an empty one, and
# `read_only_transaction` saves the original in pgbr.shown.
VISIBLE = """EXISTS (
        SELECT 1 FROM (SELECT pg_catalog.current_setting('pgbr.shown')::pg_catalog.name[] AS shown) AS s
        WHERE n.nspname = ANY (s.shown) AND NOT EXISTS (
            SELECT 1 FROM pg_catalog.pg_class o JOIN pg_catalog.pg_namespace m ON m.oid = o.relnamespace
            WHERE o.relname = c.relname
            AND pg_catalog.array_position(s.shown, m.nspname)
                < pg_catalog.array_position(s.shown, n.nspname)
        )
    )"""
USER_SCHEMAS = (
    f"n.nspname NOT LIKE 'pg\\_%%' AND n.nspname <> 'information_schema' AND {is_not_undo('n.nspname')}"
)
USER_RELATIONS = """
    c.relpersistence <> 't' AND NOT EXISTS (
        SELECT 1 FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_extension e ON e.oid = d.refobjid
        WHERE d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e'
        AND d.refclassid = 'pg_catalog.pg_extension'::regclass
        AND NOT c.oid = ANY (COALESCE(e.extconfig, '{}'))
    )"""

SIZE = "pg_catalog.pg_table_size(c.oid)"
# pg_table_size needs a share lock on the table. This estimate from the last VACUUM or ANALYZE does not.
ESTIMATE = """pg_catalog.current_setting('block_size')::bigint * (GREATEST(c.relpages, 0) + COALESCE(
    (SELECT GREATEST(t.relpages, 0) FROM pg_catalog.pg_class t WHERE t.oid = c.reltoastrelid), 0))"""
LARGE_OBJECT_SIZE = f"""
    SELECT '{LARGE_OBJECTS}', size FROM pg_catalog.pg_table_size('pg_catalog.pg_largeobject') AS size
    WHERE size > 0"""  # noqa: S608
# The options that hold patterns, with the kind of object that they match.
PATTERN_FIELDS = {
    "schemas": "schema",
    "tables": "table",
    "extensions": "extension",
    "exclude_schemas": "schema",
    "exclude_tables": "table",
    "exclude_table_data": "table",
    "exclude_extensions": "extension",
}
KINDS = "'r', 'p', 'v', 'm', 'f', 'S'"


def dumped_relations(flags: DumpFlags) -> Condition:
    """Return a condition for the relations that would be dumped, with or without their rows."""
    parts: list[Condition] = [(USER_SCHEMAS, []), (USER_RELATIONS, []), (is_not_undo("c.relname"), [])]
    if flags.tables:
        parts.append(match_tables(flags.tables, flags.children.tables))
    elif flags.schemas:
        parts.append(_any(match_schema(pattern) for pattern in flags.schemas))
    parts += [_not(match_schema(pattern)) for pattern in flags.exclude_schemas]
    if flags.exclude_tables:
        parts.append(_not(match_tables(flags.exclude_tables, flags.children.exclude_tables)))
    return _all(parts)


def relations_with_rows(flags: DumpFlags) -> Condition:
    """Return a condition for the relations whose rows would be dumped."""
    if not flags.dumps_rows():
        return "false", []
    return _all([dumped_relations(flags), rows_included(flags)])


def rows_included(flags: DumpFlags) -> Condition:
    """Return a condition for whether a relation among `dumped_relations` is dumped with its rows."""
    if not flags.dumps_rows():
        return "false", []
    parts: list[Condition] = [("true", [])]
    if flags.exclude_table_data:
        parts.append(_not(match_tables(flags.exclude_table_data, flags.children.exclude_table_data)))
    if flags.no_unlogged_table_data:
        parts.append(("c.relpersistence <> 'u'", []))
    return _all(parts)


def dumped_schemas(flags: DumpFlags) -> Condition:
    """Return an SQL condition for the schemas that would be dumped whole, not only their relations.

    The condition uses the alias `n` for pg_namespace.
    """
    if flags.tables:
        return "false", []
    parts: list[Condition] = [(USER_SCHEMAS, [])]
    if flags.schemas:
        parts.append(_any(match_schema(pattern) for pattern in flags.schemas))
    return _all([*parts, *(_not(match_schema(pattern)) for pattern in flags.exclude_schemas)])


def dumped_extensions(flags: DumpFlags) -> Condition:
    """Return a condition on `e` (pg_extension) for the extensions to dump, if any are dumped at all."""
    included = _any(map(match_extension, flags.extensions)) if flags.extensions else ("true", [])
    return _all([included, *(_not(match_extension(pattern)) for pattern in flags.exclude_extensions)])


def match_schema(pattern: str) -> Condition:
    return _matches("n.nspname", to_regexes(pattern)[-1])


def match_extension(pattern: str) -> Condition:
    """Return an SQL condition on `e` (pg_extension) for the extensions that match a psql pattern."""
    return _matches("e.extname", to_regexes(pattern)[-1])


def match_table(pattern: str) -> Condition:
    *of_schema, name = to_regexes(pattern)
    relation = _matches("c.relname", name)
    if of_schema:
        return _all([_matches("n.nspname", of_schema[-1]), relation])
    return _all([relation, (VISIBLE, [])])


def match_tables(patterns: Sequence[str], children: Sequence[Child] = ()) -> Condition:
    """Return a condition for the relations that match any of the patterns or are among `children`."""
    parts = [has_oid(child.oid for child in children)] if children else []
    return _any([*parts, *map(match_table, patterns)]) if patterns else ("false", [])


def has_oid(oids: Iterable[int]) -> Condition:
    return "c.oid IN (SELECT pg_catalog.unnest(%s::pg_catalog.oid[]))", [f"{{{','.join(map(str, oids))}}}"]


def _matches(column: str, regex: str) -> Condition:
    return f"{column} OPERATOR(pg_catalog.~) %s COLLATE pg_catalog.default", [regex]


def _not(condition: Condition) -> Condition:
    return f"NOT ({condition[0]})", condition[1]


def _all(conditions: Iterable[Condition]) -> Condition:
    return _join(" AND ", conditions)


def _any(conditions: Iterable[Condition]) -> Condition:
    return _join(" OR ", conditions)


def _join(word: str, conditions: Iterable[Condition]) -> Condition:
    parts = list(conditions)
    text = word.join(f"({sql})" for sql, _ in parts)
    return text, [value for _, values in parts for value in values]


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
    query = f"SELECT {QUALIFIED_NAME}, {size} {FROM} WHERE c.relkind = 'r' AND {where}"
    if flags.dumps_large_objects():
        query += f" UNION ALL {LARGE_OBJECT_SIZE}"
    rows = read_rows(conn, query, values, lock_seconds=2)
    return {decode_name(name): int(bytes_ or 0) for name, bytes_ in rows}


def unmatched_patterns(conn: Session, flags: DumpFlags) -> list[tuple[str, str]]:
    """Return (option name, pattern) for each dump pattern that matches nothing in the database.

    pg_dump silently ignores an unmatched exclusion, so a misspelled one dumps what it was meant to exclude.
    Raise `QueryFailed` on a database error.
    """
    if not any(getattr(flags, name) for name in PATTERN_FIELDS):
        return []
    with read_only_transaction(conn):
        return [
            (name, pattern)
            for name, kind in PATTERN_FIELDS.items()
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
            f'In database "{conn.info.dbname}", nothing matches {", ".join(inclusions)}. Correct the '
            "pattern. Names with upper-case letters need double quotes."
        )
    return [f"{name} {pattern!r} matches nothing, so nothing was excluded." for name, pattern in missing]


def _match_query(kind: str, pattern: str) -> Condition:
    sources = {
        "extension": (match_extension, "FROM pg_catalog.pg_extension e WHERE"),
        "schema": (match_schema, "FROM pg_catalog.pg_namespace n WHERE"),
        "table": (match_table, f"{FROM} WHERE c.relkind IN ({KINDS}) AND"),
    }
    condition, source = sources[kind]
    where, values = condition(pattern)
    return f"SELECT 1 {source} {where}", values
