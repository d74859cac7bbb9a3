"""Naming what a history leaves out for reasons that its WAL does not show."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from itertools import chain

from jobs.models.pitr import PitrServer, PointKind
from jobs.pitr.points.own_points import user_points
from jobs.pitr.recovery.times import format_time
from jobs.repair.decoding.catalog import Table
from jobs.row_history.matches import MAX_BYTES, MAX_TRANSACTIONS, MAX_VALUE_BYTES
from jobs.row_history.period import Stretch
from jobs.row_history.query import MAX_LIMIT
from jobs.row_history.result import Entry, Gap
from pgbr.util.text import format_limit, format_names

MAX_GAPS = 20  # with one reason
TOO_MANY = f"Only the newest {MAX_TRANSACTIONS:,} transactions are listed. End the period earlier."
REPLACED_COLUMN = (
    "Columns were added, renamed or dropped after this period, so a name in the search may have meant "
    "another column. End the period later."
)
TOO_MANY_ROWS = (
    f"These transactions are all listed, but not all of their rows. `--limit` allows up to {MAX_LIMIT:,} "
    f"rows, within {format_limit(MAX_BYTES)}."
)


def table_gaps(server: PitrServer, stretch: Stretch, live: Table, base: Table) -> Iterator[Gap]:
    since, until = stretch.since, stretch.until
    if not all(relation.is_logged for relation in live.relations.values()):
        yield Gap(since, until, "The WAL does not contain the rows of the unlogged or foreign partitions.")
    if not all(relation.is_heap for relation in chain(live.relations.values(), base.relations.values())):
        yield Gap(since, until, "Rows that are stored with another access method than heap are not listed.")
    if live.has_compressed_chunks or base.has_compressed_chunks:
        yield Gap(since, until, "Changes to the rows that TimescaleDB has compressed are not listed.")
    drops = user_points(server).filter(
        kind=PointKind.DROP_TABLE, database_oid=live.catalog.database_oid, time__gte=since
    )
    schema, name = live.name
    replaced = "Another table had this name, and its changes are not listed."
    if drop := drops.filter(schema_name=schema, table_name=name).order_by("time").last():
        yield Gap(since, min(drop.time, until), replaced)
    elif base.catalog.tables.get(live.name, live.oid) != live.oid:
        yield Gap(since, until, replaced)
    is_parent = live.relations[live.oid].is_parent or len(base.relations) > 1
    dropped_later = set(drops.filter(time__gt=until).values_list("relation_oid", flat=True))
    if is_parent and dropped_later.difference(base.catalog.tables.values()):
        yield Gap(
            since, until, "A table that was dropped after this period may have been a partition or a child."
        )


def table_notes(stretch: Stretch, live: Table, base: Table) -> Iterator[str]:
    backup = f"the base backup of {format_time(stretch.plan.base.consistent_at)}"
    if not base.relations:
        yield f"The table is newer than {backup}. Changes to any earlier table with its name are not listed."
    if _hidden_columns(live) > _hidden_columns(base):
        yield "Columns that have been dropped, and virtual ones, are not shown."


def _hidden_columns(table: Table) -> int:
    return len(table.relations[table.oid].columns) - len(table.columns) if table.relations else 0


def value_notes(entries: list[Entry]) -> Iterator[str]:
    unread: set[str] = set()
    for entry in entries:
        for change in entry.changes:
            unread.update(change.unread)
    if unread:
        yield (
            f"Some values of {format_names(unread)} are not shown. They are larger than "
            f"{format_limit(MAX_VALUE_BYTES)}, their type is newer than the base backup, names objects as "
            "regclass does or needs a missing library, or the table was rewritten since."
        )


def unlisted_rows(entries: list[Entry]) -> Iterator[Gap]:
    times = [entry.time for entry in entries if len(entry.changes) < sum(entry.counts.values())]
    if times:
        yield Gap(min(times), max(times), TOO_MANY_ROWS, only_values=True)


def fold_gaps(gaps: list[Gap]) -> list[Gap]:
    """Return gaps newest first, with one for all the older ones of a frequent reason."""
    by_reason: dict[str, list[Gap]] = defaultdict(list)
    for gap in sorted(set(gaps), key=lambda gap: gap.end, reverse=True):
        alike = by_reason[gap.reason]
        if len(alike) < MAX_GAPS:
            alike.append(gap)
        else:
            alike[-1] = replace(alike[-1], start=min(gap.start, alike[-1].start), transaction=None)
    return sorted(chain(*by_reason.values()), key=lambda gap: gap.end, reverse=True)
