"""Sort a table's changes into groups and parts, so that a user can revert only some.

A group has whole rows, by their kind and their combination of changed columns. A part has the updates of one
column. The deleted rows and the inserted rows are each both a group and a part, with the same ID.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import NamedTuple

from jobs.repair.engine.model.report import CommonValue, Group, short_title
from jobs.repair.engine.planning.selecting import keep_nothing, keep_parts, numbers_of
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.staging.summary import decode_values, differing, sample_values
from jobs.repair.engine.tables.catalog import differing_names, same_text
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_GROUPS = 20  # of one table. Its rarer combinations of updated columns form one more.
MAX_ROWS_READ = 10_000  # of one group, to find its most common value


class _Written(NamedTuple):
    value: bytes | None
    rows: int


def find_groups(session: Session, staged: Staged) -> list[Group]:
    """Return the table's groups, the largest first, and fill `staged.groups`."""
    members = f"""
        WITH changes AS (
            SELECT pgbr_n, 'deleted' AS kind, '{{}}'::text[] AS columns FROM {staged.plan}
            UNION ALL
            SELECT n.pgbr_n, CASE WHEN o.pgbr_n IS NULL THEN 'inserted' ELSE 'updated' END,
                CASE WHEN o.pgbr_n IS NULL THEN '{{}}' ELSE {differing_names("o", "n", staged.changed)} END
            FROM {staged.new} n LEFT JOIN {staged.old} o ON o.pgbr_n = n.pgbr_n
        ), shapes AS (
            SELECT kind, columns, least({MAX_GROUPS + 1}, row_number() OVER (
                ORDER BY kind = 'updated', count(*) DESC, kind, columns::text COLLATE "C")) AS number
            FROM changes GROUP BY kind, columns
        )
        SELECT pgbr_n, number, kind, CASE WHEN number <= {MAX_GROUPS} THEN columns END AS columns,
            row_number() OVER (PARTITION BY number ORDER BY pgbr_n) AS place
        FROM changes JOIN shapes USING (kind, columns)"""
    staged.groups.create(session, "number bigint, kind text, columns text[], place bigint")
    filling = staged.groups.insert(["number", "kind", "columns", "place"], members)
    session.execute(f"{filling}; ANALYZE {staged.groups.table}")
    staged.group_ids = {}
    groups = []
    for number, kind, columns, rows in session.execute(
        f"SELECT number, kind, columns, count(*) FROM {staged.groups} GROUP BY 1, 2, 3 ORDER BY 4 DESC, 1"
    ):
        groups.append(Group(_id(staged, kind, columns), staged.live.name, kind, columns or [], rows))
        staged.group_ids[number] = groups[-1].id
    return groups


def find_parts(session: Session, staged: Staged) -> list[Group]:
    parts, table = [], staged.live.name
    for kind in ("deleted", "inserted"):
        ((rows,),) = session.execute(f"SELECT count(*) FROM {numbers_of(staged, kind)} AS numbers")
        if rows:
            parts.append(Group(_id(staged, kind, []), table, kind, [], rows))
    counts = _count_by_column(session, staged, "true")
    for part_id, name in column_parts(staged).items():
        parts.append(Group(part_id, table, "updated", [name], counts.get(name, 0)))
    return parts


def column_parts(staged: Staged) -> dict[str, str]:
    """Return the changed and the dropped columns by the IDs of their parts."""
    names = [*staged.changed, *(column.name for column in staged.missing)]
    return {_id(staged, "column", [name]): name for name in names}


def part_ids(staged: Staged) -> set[str]:
    return {*column_parts(staged), *(_id(staged, kind, []) for kind in staged.kinds - {"updated"})}


def keep_groups(session: Session, staged: Staged, wanted: Collection[str]) -> None:
    """Leave out the changes that are in none of the `wanted` groups and parts."""
    numbers = [str(number) for number, group_id in staged.group_ids.items() if group_id in wanted]
    columns = [name for part_id, name in column_parts(staged).items() if part_id in wanted]
    if numbers or columns:
        whole = f"SELECT pgbr_n FROM {staged.groups} WHERE number = ANY ('{{{','.join(numbers)}}}')"
        keep_parts(session, staged, (), columns, whole)
    else:
        keep_nothing(session, staged)


def count_outcomes(session: Session, staged: Staged, groups: list[Group]) -> Iterator[Group]:
    """Yield each group of this table with its selected rows, conflicts and rows that are already back."""
    by_id = {group.id: group for group in groups}
    for number, rows, conflicts, unchanged in session.execute(f"""
        SELECT g.number, count(*), count(pgbr_conflict),
            count(*) FILTER (WHERE pgbr_conflict IS NULL AND pgbr_action = 'none')
        FROM {staged.groups} g JOIN {_outcomes(staged)} p USING (pgbr_n) GROUP BY 1 ORDER BY 1"""):
        group = by_id[staged.group_ids[number]]
        columns = [name for name in group.columns if name in staged.selected_columns]
        yield replace(group, columns=columns, rows=rows, conflicts=conflicts, unchanged=unchanged)


def _outcomes(staged: Staged) -> str:
    """Return a FROM item with each change's action and conflict. A combined change has those of its row."""
    if not staged.is_set:
        return str(staged.plan)
    return f"""(SELECT c.pgbr_n, COALESCE(p.pgbr_action, 'none') AS pgbr_action, p.pgbr_conflict
        FROM {staged.commits} c LEFT JOIN {staged.plan} p ON p.pgbr_n = COALESCE(c.pgbr_row, c.pgbr_n)
        WHERE p.pgbr_n IS NOT NULL OR c.pgbr_row IS NOT NULL)"""


def count_part_conflicts(
    session: Session, staged: Staged, parts: list[Group], counted: list[Group]
) -> Iterator[Group]:
    """Yield the table's `parts` with their conflicts, given the result of `count_outcomes`."""
    by_id = {group.id: group for group in counted}
    has_conflict = f"pgbr_n IN (SELECT pgbr_n FROM {staged.plan} WHERE pgbr_conflict IS NOT NULL)"
    conflicts = _count_by_column(session, staged, has_conflict)
    for part in parts:
        if part.columns:
            yield replace(part, conflicts=conflicts.get(part.columns[0], 0))
        else:
            yield by_id.get(part.id, part)


def common_values(session: Session, staged: Staged, groups: list[Group]) -> Iterator[CommonValue]:
    """Yield for each of the table's groups the value that it wrote most often, unless all differ."""
    numbers = {group_id: number for number, group_id in staged.group_ids.items()}
    for group in groups:
        if group.columns:
            is_member = f"pgbr_n IN (SELECT pgbr_n FROM {staged.groups} WHERE number = {numbers[group.id]})"
            counted = dict.fromkeys(group.columns, "true")
            found = _most_written(session, staged, counted, is_member, MAX_ROWS_READ)
            yield from _worth_showing(staged, group, found)


def common_part_values(session: Session, staged: Staged, parts: list[Group]) -> Iterator[CommonValue]:
    """Yield the same for each of the table's parts. Those that are read in full share one query."""
    by_column = {part.columns[0]: part for part in parts if part.columns}
    small = [name for name, part in by_column.items() if part.rows <= MAX_ROWS_READ]
    found = _most_written_changes(session, staged, small)
    for name, part in by_column.items():
        if part.rows > MAX_ROWS_READ:
            found |= _most_written_changes(session, staged, [name])
        if name in found:
            yield from _worth_showing(staged, part, {name: found[name]})


def _most_written_changes(session: Session, staged: Staged, names: list[str]) -> dict[str, _Written]:
    """Return `_most_written` for some columns, each in the rows in which it was changed."""
    if not names:
        return {}
    counted = {name: f"NOT {same_text('o', 'n', [name])}" for name in names}
    is_changed = f"NOT {same_text('o', 'n', names)}"
    return _most_written(session, staged, counted, is_changed, MAX_ROWS_READ * len(names))


def _most_written(
    session: Session, staged: Staged, counted: dict[str, str], condition: str, limit: int
) -> dict[str, _Written]:
    """Return each column's most common new value in the first `limit` updates that meet a condition.

    `counted` has the columns, each with the condition under which its value in a row counts.
    """
    names = list(counted)
    found = session.execute(f"""
        SELECT DISTINCT ON (v.place) v.place, v.value, count(*) FROM (
            SELECT {sample_values("n", names)} AS written, ARRAY[{", ".join(counted.values())}] AS counts
            FROM {staged.pairs} WHERE {condition} LIMIT {limit}
        ) AS members, unnest(written, counts) WITH ORDINALITY AS v(value, is_counted, place)
        WHERE v.is_counted GROUP BY 1, 2 ORDER BY 1, 3 DESC, 2""")
    return {names[place - 1]: _Written(value, rows) for place, value, rows in found}


def _worth_showing(staged: Staged, group: Group, found: dict[str, _Written]) -> Iterator[CommonValue]:
    """Yield the most common of these values, if it is repeated or the group has only one row."""
    name = max(found, key=lambda name: found[name].rows, default=None)
    if name is None or found[name].rows < min(2, group.rows):
        return
    (text,) = decode_values([found[name].value])
    # The samples show the changed parts of such a value.
    is_brief = group.rows > 1 and short_title(text or "") == (text or "")
    if is_brief or name not in staged.structured:
        yield CommonValue(group.id, name, text)


def _count_by_column(session: Session, staged: Staged, condition: str) -> dict[str, int]:
    """Return how many of the updates that meet the condition changed each column."""
    if not staged.changed:
        return {}
    counts = [f"count(*) FILTER (WHERE differs[{place}])" for place, _ in enumerate(staged.changed, 1)]
    # OFFSET keeps the columns of both forms from the aggregate, for which they may be too many.
    rows = f"SELECT ARRAY[{differing(staged)}] AS differs FROM {staged.pairs} WHERE {condition} OFFSET 0"
    (row,) = session.execute(f"SELECT {', '.join(counts)} FROM ({rows}) AS compared")
    return dict(zip(staged.changed, row, strict=True))


def _id(staged: Staged, kind: str, columns: list[str] | None) -> str:
    if columns:  # An ID must select the same changes after a column was renamed.
        stored_names = {new: old for old, new in staged.fit.renamed.items()}
        columns = [stored_names.get(name, name) for name in columns]
    return hashlib.sha256(json.dumps([staged.changes.key, kind, columns]).encode()).hexdigest()[:8]
