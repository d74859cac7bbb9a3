"""The columns of a database that probably refer to a row, by a foreign key or by their names.

These guesses only order lists and shape advice. `catalog.REFERS_BY_NAME` is stricter, because it can make a
row a conflict.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from jobs.repair.engine.tables.catalog import ROOT
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  the queries are built from constants

NAMES = """ARRAY(SELECT attname::text FROM unnest({numbers}) WITH ORDINALITY AS listed (attnum, place)
    JOIN pg_attribute USING (attnum) WHERE attrelid = {table} ORDER BY place)"""
FOREIGN_KEYS = f"""
SELECT DISTINCT {ROOT.format("conrelid")}, {NAMES.format(numbers="conkey", table="conrelid")},
    {ROOT.format("confrelid")}, {NAMES.format(numbers="confkey", table="confrelid")}
FROM pg_constraint WHERE contype = 'f'
"""
TABLES = f"""
SELECT c.oid, relnamespace, relname::text, (
    SELECT {NAMES.format(numbers="conkey", table="conrelid")} FROM pg_constraint
    WHERE conrelid = c.oid AND contype IN ('p', 'u') ORDER BY contype, oid LIMIT 1
), ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND attname ~* '.id$')
FROM pg_class c WHERE relkind IN ('r', 'p') AND NOT relispartition AND c.oid >= 16384
"""
USERS = ("u", "owner", "author", "creator", "poster", "assignee")  # as in uid and owner_id
MIN_ABBREVIATION = 3  # as in org_id


class Key(NamedTuple):
    """Some columns of a table that is not a partition."""

    table: int
    columns: tuple[str, ...]


class Links(NamedTuple):
    """`keys` identify each table's rows. `references` are pairs of a child's columns and a parent's."""

    keys: dict[int, Key]
    references: list[tuple[Key, Key]]


def read_links(session: Session) -> Links:
    links = Links({}, [])
    for child, child_columns, parent, parent_columns in session.execute(FOREIGN_KEYS):
        links.references.append((Key(child, tuple(child_columns)), Key(parent, tuple(parent_columns))))
    declared = {child for child, _ in links.references}
    tables = session.execute(TABLES).fetchall()
    by_stem: dict[int, dict[str, Key]] = defaultdict(dict)  # for each schema
    # Of "repository" and "repo_unit", repo_id means the one with fewer words.
    for oid, schema, name, key, _ in sorted(tables, key=lambda row: (row[2].count("_"), len(row[2]))):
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
