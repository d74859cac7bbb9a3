"""Sort a table's changes into groups by their kind and columns, so that a user can revert only some."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterator
from dataclasses import replace

from psycopg import sql

from jobs.repair.rows.catalog import same_text
from jobs.repair.rows.report import CommonValue, Group
from jobs.repair.rows.staging import Staged, describe_changes
from jobs.repair.rows.summary import decode_values, sample_values
from jobs.restore.target_server.sessions import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_GROUPS = 20  # of one table. Its rarer combinations of updated columns form one more.
MAX_ROWS_READ = 10_000  # of one group, to find its most common value


def find_groups(session: Session, staged: Staged) -> list[Group]:
    """Return the table's groups, the largest first, and create the table `staged.groups`."""
    differing = ", ".join(
        f"CASE WHEN o.pgbr_n IS NOT NULL AND NOT {same_text('o', 'n', [name])} THEN {sql.quote(name)} END"
        for name in staged.changed
    )
    session.execute(f"""
        CREATE TEMPORARY TABLE {staged.groups} ON COMMIT DROP AS WITH changes AS (
            SELECT pgbr_n, 'deleted' AS kind, '{{}}'::text[] AS columns FROM {staged.plan}
            UNION ALL
            SELECT n.pgbr_n, CASE WHEN o.pgbr_n IS NULL THEN 'inserted' ELSE 'updated' END,
                array_remove(ARRAY[{differing}]::text[], NULL)
            FROM {staged.new} n LEFT JOIN {staged.old} o ON o.pgbr_n = n.pgbr_n
        ), shapes AS (
            SELECT kind, columns, least({MAX_GROUPS + 1}, row_number() OVER (
                ORDER BY kind = 'updated', count(*) DESC, kind, columns::text COLLATE "C")) AS number
            FROM changes GROUP BY kind, columns
        )
        SELECT pgbr_n, number, kind, CASE WHEN number <= {MAX_GROUPS} THEN columns END AS columns,
            row_number() OVER (PARTITION BY number ORDER BY pgbr_n) AS place
        FROM changes JOIN shapes USING (kind, columns);
        ANALYZE {staged.groups}""")
    staged.group_ids = {}
    groups = []
    for number, kind, columns, rows in session.execute(
        f"SELECT number, kind, columns, count(*) FROM {staged.groups} GROUP BY 1, 2, 3 ORDER BY 4 DESC, 1"
    ):
        digest = hashlib.sha256(json.dumps([staged.changes.key, kind, columns]).encode())
        groups.append(Group(digest.hexdigest()[:8], staged.live.name, kind, columns or [], rows))
        staged.group_ids[number] = groups[-1].id
    return groups


def keep_groups(session: Session, staged: Staged, wanted: Collection[str]) -> None:
    """Forget the changes of the groups whose IDs are not `wanted`."""
    numbers = [number for number, group_id in staged.group_ids.items() if group_id not in wanted]
    unwanted = f"SELECT pgbr_n FROM {staged.groups} WHERE number = ANY ('{{{str(numbers)[1:-1]}}}')"
    for table in (staged.plan, staged.old, staged.new, staged.mixed, staged.groups):
        session.execute(f"DELETE FROM {table} WHERE pgbr_n IN ({unwanted})")
    describe_changes(session, staged)


def count_outcomes(session: Session, staged: Staged, groups: list[Group]) -> Iterator[Group]:
    """Yield the table's groups among `groups`, with what the finished plan says about their rows."""
    by_id = {group.id: group for group in groups}
    for number, conflicts, unchanged in session.execute(f"""
        SELECT g.number, count(pgbr_conflict),
            count(*) FILTER (WHERE pgbr_conflict IS NULL AND pgbr_action = 'none')
        FROM {staged.groups} g JOIN {staged.plan} USING (pgbr_n) GROUP BY 1 ORDER BY 1"""):
        yield replace(by_id[staged.group_ids[number]], conflicts=conflicts, unchanged=unchanged)


def common_values(session: Session, staged: Staged, groups: list[Group]) -> Iterator[CommonValue]:
    """Yield for each group of updates the value that it wrote most often, unless all its values differ."""
    by_id = {group.id: group for group in groups}
    for number, group_id in staged.group_ids.items():
        group = by_id[group_id]
        if not group.columns:
            continue
        found = session.execute(f"""
            SELECT v.place, v.value FROM {staged.groups} g JOIN {staged.new} n USING (pgbr_n),
                unnest({sample_values("n", group.columns)}) WITH ORDINALITY AS v(value, place)
            WHERE g.number = {number} AND g.place <= {MAX_ROWS_READ}
            GROUP BY 1, 2 HAVING count(*) >= {min(2, group.rows)} ORDER BY count(*) DESC, 1, 2 LIMIT 1""")
        for place, value in found.fetchall():
            yield CommonValue(group_id, group.columns[place - 1], decode_values([value])[0])
