"""The counts and the sample rows of finished plans."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice, zip_longest
from operator import itemgetter
from typing import Any

from psycopg import sql

from jobs.repair.engine.merging.parts import changed_parts
from jobs.repair.engine.merging.versions import MAX_CHARS, Versions
from jobs.repair.engine.model.changes import OtherChanges
from jobs.repair.engine.model.conventions import title_columns
from jobs.repair.engine.model.reasons import INTERLEAVED, REUSED_KEY
from jobs.repair.engine.model.report import (
    MAX_SAMPLES,
    Conflict,
    RepairReport,
    Unselected,
    readable_title,
)
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.engine.model.value_parts import MAX_VALUE_CHARS, ValuePart, shortened
from jobs.repair.engine.staging.staged import POSITION_IN_ROWS, Staged
from jobs.repair.engine.tables.catalog import qualified, same_text
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

COUNTED = ("insert", "update", "delete", "none", "conflict")
HAS_CONFLICT = "pgbr_conflict IS NOT NULL"
RANDOM_ID = re.compile(r"(?=.*[0-9])[A-Za-z0-9_-]{20,}")
MAX_REASONS = 10  # of each table. Every combination of changed columns is a reason.


def count_rows(session: Session, tables: Sequence[Staged]) -> RepairReport:
    reports = []
    conflicts = []
    for staged, result in zip(tables, run_together(session, map(_counting_query, tables)), strict=True):
        name = staged.live.name
        actions = Counter[str]()
        found = []
        for action, reason, columns, count, merged in result.rows:
            if action == "update" and not reason:
                actions["merged"] += merged
            actions["conflict" if reason else action] += count
            if reason:
                found.append(Conflict(name, reason, count, columns or []))
        conflicts += _merge_reasons(found)
        inserted, updated, deleted, unchanged, skipped = (actions[action] for action in COUNTED)
        added = [column.name for column in staged.missing]
        reports.append(
            TableReport(name, inserted, updated, deleted, unchanged, skipped, added, actions["merged"])
        )
    return RepairReport(reports, conflicts)


def _counting_query(staged: Staged) -> str:
    return f"""
        SELECT pgbr_action, CASE WHEN p.pgbr_n IS NULL THEN {sql.quote(INTERLEAVED)} ELSE pgbr_conflict END,
            pgbr_columns, count(*), count(*) FILTER (WHERE {staged.merges.condition})
        FROM {staged.plan} p FULL JOIN {staged.interleaved} m ON m.pgbr_n = p.pgbr_n
        GROUP BY 1, 2, 3 ORDER BY 4 DESC, 2"""


def similar_changes(staged: Staged, others: Sequence[OtherChanges]) -> Iterator[Unselected]:
    """Yield the other transactions' changes to a table that are of a kind which the repair reverts there."""
    table = name_pattern(*staged.live.table.key)
    for one in others:
        if one.oid == staged.changes.oid and one.kind in staged.kinds:
            columns = list(map(name_pattern, staged.changed)) if one.kind == "updated" else []
            yield Unselected(table, one.kind, one.rows, one.since, one.until, columns)


def _merge_reasons(found: list[Conflict]) -> list[Conflict]:
    merged: dict[str, Conflict] = {}
    for one in found:
        reason = one.reason if one.reason in merged or len(merged) < MAX_REASONS else "other reasons"
        earlier = merged.get(reason, Conflict(one.table, reason, 0))
        columns = list(dict.fromkeys(earlier.columns + one.columns))
        merged[reason] = Conflict(one.table, reason, earlier.rows + one.rows, columns)
    return list(merged.values())


def sample_values(alias: str, names: Sequence[str], max_chars: int = MAX_VALUE_CHARS) -> str:
    """Return an SQL array of a row's values, shortened, for `decode_values`."""
    texts = (
        f"CASE num_nulls({column}) WHEN 0 THEN left(format('%s', {column}), {max_chars + 1}) END"
        for column in qualified(alias, names)
    )
    return f"ARRAY[{', '.join(name_bytes(f'({text})') for text in texts)}]"


def decode_values(values: Sequence[bytes | None]) -> list[str | None]:
    return [None if value is None else shortened(decode_name(value)) for value in values]


def sample_rows(session: Session, tables: Sequence[Staged]) -> list[list[Sample]]:
    """Return each table's first rows with conflicts, and then its first rows that would be changed."""
    samples: list[list[Sample]] = [[] for _ in tables]
    for condition in (HAS_CONFLICT, "pgbr_conflict IS NULL AND pgbr_action <> 'none'"):
        results = run_together(session, [_sample_query(staged, condition) for staged in tables])
        for staged, own, result in zip(tables, samples, results, strict=True):
            own.extend(_sample(staged, row) for _, *row in sorted(result.rows, key=itemgetter(0)))
    return samples


def _sample_query(staged: Staged, condition: str) -> str:
    """Return the query for the first planned rows that meet a condition, from all groups and reasons.

    A sort or a hash join would need one row for several forms, which can have only 1,664 columns. So OFFSET
    forces nested loops, and the caller sorts by the first value.
    """
    names = staged.names
    live = staged.live
    current = staged.is_row("p", "l", POSITION_IN_ROWS)
    candidates = f"{staged.plan} c"
    order = "pgbr_n"
    if staged.group_ids:
        candidates += f" JOIN {staged.groups} g USING (pgbr_n)"
        order = "g.place, pgbr_n"
    if condition == HAS_CONFLICT:
        order = f"row_number() OVER (PARTITION BY pgbr_conflict ORDER BY {order}), pgbr_n"
    is_another_row = f"p.pgbr_conflict = {sql.quote(REUSED_KEY)} AND o.pgbr_n IS NOT NULL"
    # An insert has no live row, but another row may have taken its key.
    is_sampled = "pgbr_n IN (SELECT pgbr_n FROM p)"
    return f"""
        WITH p AS MATERIALIZED (
            SELECT c.* FROM {candidates} WHERE {condition} ORDER BY {order} LIMIT {MAX_SAMPLES}),
        o AS MATERIALIZED (SELECT * FROM {staged.old} WHERE {is_sampled}),
        n AS MATERIALIZED (SELECT * FROM {staged.new} WHERE {is_sampled})
        SELECT p.pgbr_n, p.pgbr_action, p.pgbr_conflict, {sample_values("p", names)},
            CASE WHEN o.pgbr_n IS NOT NULL THEN {sample_values("o", names)} END,
            CASE WHEN n.pgbr_n IS NOT NULL THEN ARRAY[{differing(staged)}]::bool[] END,
            (SELECT {sample_values("l", names)} FROM {staged.rows} l
                WHERE {live.same_key("l", "x") if live.key else current}),
            CASE WHEN o.pgbr_n IS NOT NULL THEN {sample_values("n", names)} END,
            {title_values(staged, is_another_row)}, {_whole_values(staged, current)}
        FROM p LEFT JOIN LATERAL (SELECT * FROM o WHERE o.pgbr_n = p.pgbr_n OFFSET 0) o ON true
        LEFT JOIN LATERAL (SELECT * FROM n WHERE n.pgbr_n = p.pgbr_n OFFSET 0) n ON true,
        LATERAL (SELECT {_current_key(staged)}) x"""


def _sample(staged: Staged, row: Sequence[Any]) -> Sample:
    action, conflict, planned, old, differs, now, written, titles, whole = row
    wanted = planned if action == "insert" else old
    changed = []
    if old:
        changed = [name for name, differ in zip(staged.changed, differs, strict=True) if differ]
    title_column, title = choose_title(staged, titles)
    return Sample(
        staged.live.name,
        action,
        staged.names,
        wanted and decode_values(wanted),
        now and decode_values(now),
        staged.live.key,
        changed,
        conflict or "",
        written and decode_values(written),
        title,
        title_column,
        list(_parts(staged, whole)) if old else [],
    )


def title_values(staged: Staged, is_another_row: str = "false") -> str:
    """Return SQL for an array of the texts by which people may know the row p: its own, then its parents'.

    If p `is_another_row` that only took the key, the own texts are those of the old row o.
    """
    own = []
    for name in map(quote_identifier, staged.titles):
        own.append(f"format('%s', CASE WHEN {is_another_row} THEN o.{name} ELSE p.{name} END)")
    texts = [name_bytes(f"left({text}::text, {MAX_VALUE_CHARS})") for text in (*own, *staged.parent_titles)]
    return f"ARRAY[{', '.join(texts)}]::bytea[]"


def choose_title(staged: Staged, values: Sequence[bytes | None]) -> tuple[str, str]:
    """Return the column of a row's title, which is "" for a parent's, and the title."""
    named = title_columns(tuple(staged.texts))
    for name, text in zip_longest(staged.titles, decode_values(values), fillvalue=""):
        is_identifier = name and name not in named and RANDOM_ID.fullmatch(text or "")
        if text and not is_identifier:
            return name or "", readable_title(text)
    return "", ""


def _structured(staged: Staged) -> list[str]:
    return [name for name in staged.structured if name in staged.changed]


def _whole_values(staged: Staged, is_live_row: str) -> str:
    """Return SQL for an array of the old, the new and the live value of each `_structured` column."""
    if not _structured(staged):
        return "NULL"
    values = []
    for name in _structured(staged):
        values += [sample_values(alias, [name], MAX_CHARS) for alias in "onl"]
    return f"(SELECT {' || '.join(values)} FROM {staged.rows} l WHERE {is_live_row} AND o.pgbr_n IS NOT NULL)"


def _parts(staged: Staged, whole: Sequence[bytes | None] | None) -> Iterator[ValuePart]:
    values = iter(whole or ())
    for name in _structured(staged):
        versions = [
            decode_name(value) for value in islice(values, len(Versions._fields)) if value is not None
        ]
        if len(versions) == len(Versions._fields):
            yield from changed_parts(name, Versions(*versions))


def differing(staged: Staged) -> str:
    """Return a list that says for each changed column whether the rows o and n differ in it."""
    return ", ".join(f"NOT {same_text('o', 'n', [name])}" for name in staged.changed)


def _current_key(staged: Staged) -> str:
    return ", ".join(
        f"COALESCE(n.{name}, p.{name}) AS {name}" for name in map(quote_identifier, staged.live.key)
    )
