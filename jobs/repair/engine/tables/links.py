"""The references between all tables of a database, by foreign keys or by the names of columns.

The guesses of `read_links` only order lists and shape advice. `catalog.REFERS_BY_NAME` is stricter, because
it can make a row a conflict.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Container, Iterator
from contextlib import suppress
from typing import NamedTuple

from psycopg import errors

from jobs.repair.engine.tables.catalog import REFERS_BY_NAME, ROOT
from jobs.target.tables.foreign_keys import COLUMNS
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.undo_names import is_not_undo

# ruff: noqa: S608  the queries are built from constants

FOREIGN_KEYS = f"""
SELECT DISTINCT {ROOT.format("conrelid")}, {COLUMNS.format("conkey", "conrelid")},
    {ROOT.format("confrelid")}, {COLUMNS.format("confkey", "confrelid")}
FROM pg_constraint k WHERE contype = 'f'
"""
WITH_PARENTS = """
WITH RECURSIVE family (member) AS (
    SELECT unnest(%s::oid[]) UNION SELECT confrelid FROM family
    JOIN pg_constraint ON contype = 'f' AND COALESCE(pg_partition_root(conrelid), conrelid) = member
) SELECT member::bigint FROM family
"""
REFERRING = f"""
WITH RECURSIVE keys AS (
    SELECT {ROOT.format("conrelid")} AS child, {ROOT.format("confrelid")} AS parent,
        confdeltype IN ('n', 'd') AS clears
    FROM pg_constraint WHERE contype = 'f'
), reached (id, clears) AS (
    SELECT child, clears FROM keys WHERE parent = %s::oid
    UNION SELECT child, keys.clears FROM reached JOIN keys ON parent = id
    WHERE NOT reached.clears AND id <> ALL (%s::oid[]))
SELECT id::bigint, nspname::text, relname::text, clears FROM reached JOIN pg_class c ON c.oid = id
JOIN pg_namespace n ON n.oid = relnamespace ORDER BY 2, 3
"""
REFERRING_BY_NAME = f"""
SELECT DISTINCT c.relname::text FROM pg_class t JOIN pg_class c USING (relnamespace)
JOIN pg_attribute ON attrelid = c.oid
WHERE t.oid = %s::oid AND c.oid <> ALL (%s::oid[]) AND c.relkind IN ('r', 'p')
AND NOT c.relispartition AND {is_not_undo("c.relname")} AND {REFERS_BY_NAME}
ORDER BY 1
"""
TABLES = f"""
SELECT c.oid, (SELECT nspname::text FROM pg_namespace WHERE oid = relnamespace), relname::text, (
    SELECT {COLUMNS.format("conkey", "conrelid")} FROM pg_constraint k
    WHERE conrelid = c.oid AND contype IN ('p', 'u') ORDER BY contype, oid LIMIT 1
), ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND attname ~* '.id$')
FROM pg_class c WHERE relkind IN ('r', 'p') AND NOT relispartition AND c.oid >= 16384
AND relpersistence <> 't' AND {is_not_undo("relname")}
"""
LINKED_TABLES = """
SELECT c.oid, nspname || '.' || relname, c.oid::regclass::text,
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
        AND NOT row_security_active(c.oid),
    attname::text, format_type(COALESCE(NULLIF(typbasetype, 0), atttypid), NULL), typcategory = 'S'
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped JOIN pg_type t ON t.oid = atttypid
WHERE c.oid = ANY (%s::oid[]) AND (getdatabaseencoding() <> 'SQL_ASCII' OR attname ~ '^[ -~]*$')
ORDER BY attnum
"""
USERS = ("u", "owner", "author", "creator", "poster", "assignee")  # as in uid and owner_id
MIN_ABBREVIATION = 3  # as in org_id


class Key(NamedTuple):
    """Some columns of a table that is not a partition."""

    table: int
    columns: tuple[str, ...]


class Links(NamedTuple):
    """`keys` identify each table's rows. `references` are pairs of a child's columns and a parent's.

    `names` has each table's name with its schema.
    """

    keys: dict[int, Key]
    references: list[tuple[Key, Key]]
    names: dict[int, str]

    def among(self, oids: Container[int]) -> list[tuple[Key, Key]]:
        """Return the references that have both ends in these tables."""
        return [pair for pair in self.references if pair[0].table in oids and pair[1].table in oids]


class LinkedTable(NamedTuple):
    """A table outside a repair. `source` reads it with its inheriting tables. `texts` hold text."""

    name: str
    source: str
    is_readable: bool
    types: dict[str, str]
    texts: list[str]


def read_linked_tables(session: Session, oids: Collection[int]) -> dict[int, LinkedTable]:
    tables: dict[int, LinkedTable] = {}
    rows = session.execute(LINKED_TABLES, [list(oids)]) if oids else ()
    for oid, name, source, is_readable, column, base_type, is_text in rows:
        table = tables.setdefault(oid, LinkedTable(name, source, is_readable, {}, []))
        table.types[column] = base_type
        if is_text:
            table.texts.append(column)
    return tables


def declared_links(session: Session) -> list[tuple[Key, Key]]:
    """Return the child's and the parent's columns of every foreign key."""
    links = []
    for child, child_columns, parent, parent_columns in session.execute(FOREIGN_KEYS):
        links.append((Key(child, tuple(child_columns)), Key(parent, tuple(parent_columns))))
    return links


def with_declared_parents(session: Session, oids: list[int]) -> list[int]:
    """Return the given tables, and all that they refer to by foreign keys, directly or through others."""
    return [oid for (oid,) in session.execute(WITH_PARENTS, [oids])]


def referring_tables(session: Session, oid: int, ends: Collection[int]) -> list[tuple[int, str, str, bool]]:
    """Return the tables that refer to a table, directly or through others that are not among `ends`.

    Each has its OID, its schema, its name, and whether a DELETE only clears its reference.
    """
    return session.execute(REFERRING, [oid, list(ends)]).fetchall()


def referring_by_name(session: Session, oid: int, excluded: Collection[int]) -> list[str]:
    """Return the names of the tables in a table's schema that refer to it only by a column's name."""
    return [name for (name,) in session.execute(REFERRING_BY_NAME, [oid, list(excluded)])]


def read_links(session: Session) -> Links:
    """There are none if a SQL_ASCII database has names that are not UTF-8, which must not stop a repair."""
    with suppress(errors.CharacterNotInRepertoire), session.transaction():
        return _read_links(session)
    return Links({}, [], {})


def _read_links(session: Session) -> Links:
    links = Links({}, declared_links(session), {})
    declared = {child for child, _ in links.references}
    tables = session.execute(TABLES).fetchall()
    by_stem: dict[str, dict[str, Key]] = defaultdict(dict)  # for each schema
    # Of "repository" and "repo_unit", repo_id means the one with fewer words.
    for oid, schema, name, key, _ in sorted(tables, key=lambda row: (row[2].count("_"), len(row[2]))):
        links.names[oid] = f"{schema}.{name}"
        if not key:
            continue
        links.keys[oid] = Key(oid, tuple(key))
        if len(key) == 1:
            for stem in _stems(name):
                by_stem[schema].setdefault(stem, links.keys[oid])
    for oid, schema, _, _, columns in tables:
        for column in columns:
            child = Key(oid, (column,))
            parent = _parent_named(column, by_stem[schema], links.keys.get(oid))
            if parent and child != parent and child not in declared:
                links.references.append((child, parent))
    return links


def _stems(table: str) -> Iterator[str]:
    """Yield the words for a table. Those of shop_categories include "shopcategory", "category" and "cat"."""
    name = re.sub("ies$", "y", table.lower())
    words = name.split("_")
    for start, word in enumerate(words):
        rest = "".join(words[start:])
        shortest = len(rest) - len(words[-1]) + min(MIN_ABBREVIATION, len(word))
        for end in range(shortest, len(rest) + 1):
            yield rest[:end]


def _parent_named(column: str, by_stem: dict[str, Key], own_key: Key | None) -> Key | None:
    words = column.lower().removesuffix("id").strip("_").split("_")
    for start in range(len(words)):  # base_repo_id refers to a repository.
        if parent := by_stem.get("".join(words[start:])):
            return parent
    if words[-1] in USERS:
        return by_stem.get("user")
    return own_key if words == ["parent"] else None
