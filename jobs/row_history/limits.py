"""Naming what a history leaves out for reasons that its WAL does not show."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from itertools import chain

from django.db.models import QuerySet

from jobs.errors import InvalidValue
from jobs.models.pitr import PitrServer, PointKind, RecoveryPoint
from jobs.pitr.points.own_points import user_points
from jobs.pitr.transactions.search import Query
from jobs.repair.decoding.catalog import Catalog, Table
from jobs.row_history.matches import MAX_BYTES, MAX_TRANSACTIONS, MAX_VALUE_BYTES
from jobs.row_history.period import Period, Stretch
from jobs.row_history.query import MAX_LIMIT
from jobs.row_history.result import Entry, Gap
from jobs.times import format_time
from pgbr.util.text import format_limit, format_names

MAX_POINTS = 1000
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
DROPPED = "The table was dropped, so its rows were not searched."
NOT_SEARCHED = (
    "The search does not find numbers, dates, or a part of a UUID or network address, unless they are stored "
    "as text. Nor does it see a long value, of about 2 kB or more, that an update left as it was."
)
SOME_INSERTED = (
    "Not all inserted rows with this text may be listed. To list them, search with `--only inserted`."
)


class DroppedTable(InvalidValue):
    def __init__(self, point: RecoveryPoint) -> None:
        super().__init__(
            "table",
            f"{point.object_name} was dropped at {format_time(point.time)}, so it has no history. To bring "
            f"it back, recover it from before the recovery point {point.public_id}.",
        )
        self.point = point


def drops_since(server: PitrServer, catalog: Catalog, since: datetime) -> list[RecoveryPoint]:
    """Return the recovery points of a database's dropped tables, oldest first."""
    return list(_drops(server, catalog).filter(time__gte=since).order_by("time"))


def table_gaps(drops: list[RecoveryPoint], stretch: Stretch, live: Table, base: Table) -> Iterator[Gap]:
    """`drops` are those from the start of the stretch on."""
    since, until = stretch.since, stretch.until
    if not all(relation.is_logged for relation in live.relations.values()):
        yield Gap(since, until, "The WAL does not contain the rows of the unlogged or foreign partitions.")
    if not all(relation.is_heap for relation in chain(live.relations.values(), base.relations.values())):
        yield Gap(since, until, "Rows that are stored with another access method than heap are not listed.")
    if live.has_compressed_chunks or base.has_compressed_chunks:
        yield Gap(since, until, "Changes to the rows that TimescaleDB has compressed are not listed.")
    replaced = "Another table had this name, and its changes are not listed."
    if namesakes := [drop for drop in drops if (drop.schema_name, drop.table_name) == live.name]:
        yield Gap(since, min(namesakes[-1].time, until), replaced, point=namesakes[-1].public_id)
    elif base.catalog.tables.get(live.name, live.oid) != live.oid:
        yield Gap(since, until, replaced)
    is_parent = live.relations[live.oid].is_parent or len(base.relations) > 1
    dropped_later = {drop.relation_oid for drop in drops if drop.time > until}
    if is_parent and dropped_later.difference(base.catalog.tables.values()):
        yield Gap(
            since, until, "A table that was dropped after this period may have been a partition or a child."
        )


def _drops(server: PitrServer, catalog: Catalog) -> QuerySet[RecoveryPoint]:
    return user_points(server).filter(kind=PointKind.DROP_TABLE, database_oid=catalog.database_oid)


def refuse_dropped(server: PitrServer, catalog: Catalog, typed: str) -> None:
    """Raise `DroppedTable` if the typed name is that of a dropped table."""
    query = Query(table=typed.strip())
    for point in _drops(server, catalog)[:MAX_POINTS]:
        if query.names(point.schema_name, point.table_name):
            raise DroppedTable(point)


def dropped_tables(server: PitrServer, catalog: Catalog, period: Period) -> Iterator[Gap]:
    """Yield a gap for each table that a search of all tables cannot read, because it is gone."""
    drops = _drops(server, catalog).filter(time__gte=period.since, oldest_partition_of="")
    for point in drops[:MAX_POINTS]:
        if (point.schema_name, point.table_name) not in catalog.tables:
            end = min(point.time, period.until)
            yield Gap(period.since, end, DROPPED, tables=(point.object_name,), point=point.public_id)


def with_points(server: PitrServer, gaps: list[Gap]) -> list[Gap]:
    """Give the gap of each truncation or dropped partition its recovery point."""
    times = [gap.end for gap in gaps if gap.transaction]
    ids = {point.time: point.public_id for point in user_points(server).filter(time__in=times).reverse()}
    return [replace(gap, point=ids.get(gap.end)) if gap.transaction else gap for gap in gaps]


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
    for gap in sorted(gaps, key=lambda gap: (gap.end, gap.start), reverse=True):
        alike = by_reason[gap.reason]
        is_same = bool(alike) and (alike[-1].start, alike[-1].end) == (gap.start, gap.end)
        if len(alike) < MAX_GAPS and not is_same:
            alike.append(gap)
            continue
        last = alike[-1]
        alike[-1] = replace(
            last,
            start=min(gap.start, last.start),
            transaction=last.transaction if is_same else None,
            only_values=last.only_values and gap.only_values,
            tables=tuple(sorted({*last.tables, *gap.tables})),
        )
    return sorted(chain(*by_reason.values()), key=lambda gap: gap.end, reverse=True)
