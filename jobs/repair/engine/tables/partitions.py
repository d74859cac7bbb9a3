"""Reading the catalogs for many tables and all their partitions in one query."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  the queries are built from constants

# Each of some tables (root), with itself and then its partitions (member). Unlike pg_partition_tree(), this
# takes no locks.
MEMBERS = """unnest(%s::oid[]) AS root, unnest(ARRAY(
    WITH RECURSIVE tree (id) AS (
        SELECT root UNION ALL SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id
        WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid))
    TABLE tree)) WITH ORDINALITY AS members (member, member_place)"""


def rows_by_table(session: Session, query: str, oids: Iterable[int]) -> dict[int, list[Any]]:
    """Run a query for each `member` of each `root` among `oids`, and return the rows in order, by root.

    The window keeps the server from making it one join, which could read a whole catalog for a single table.
    """
    found: dict[int, list[Any]] = {oid: [] for oid in oids}
    if not found:
        return found
    combined = f"""SELECT root::bigint, numbered.* FROM {MEMBERS},
        LATERAL (SELECT row_number() OVER () AS row_place, * FROM ({query}) AS own) AS numbered
        ORDER BY member_place, row_place"""
    for root, _, *row in session.execute(combined, [list(found)]):
        found[root].append(row)
    return found
