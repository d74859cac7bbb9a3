"""The tables that an archive's publications exclude with FOR ALL TABLES EXCEPT, from PostgreSQL 19 on.

pg_dump writes them into the publication's own statement, and records no dependency on them.
"""

from __future__ import annotations

from itertools import dropwhile, takewhile

from pgbr.postgres.dumpfiles.archive.relations import DOT, RelationKey
from pgbr.postgres.dumpfiles.archive.sql_tokens import Token, tokenize
from pgbr.postgres.dumpfiles.archive.toc import Toc

END_OF_LIST = Token("sign", ")")


def excluded_tables(toc: Toc) -> dict[str, set[RelationKey]]:
    """Return the excluded tables by publication. A publication that excludes none is left out."""
    found = {}
    for entry in toc.entries:
        if entry.kind == "PUBLICATION" and (tables := _excluded_by(entry.definition)):
            found[entry.name] = tables
    return found


def _excluded_by(statement: str) -> set[RelationKey]:
    rest = dropwhile(lambda token: token.keyword != "EXCEPT", tokenize(statement))
    listed = list(takewhile(lambda token: token != END_OF_LIST, rest))
    tables = set()
    for schema, sign, name in zip(listed, listed[1:], listed[2:], strict=False):
        if sign == DOT:
            tables.add((schema.value, name.value))
    return tables
