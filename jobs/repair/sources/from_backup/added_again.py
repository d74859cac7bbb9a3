"""Find the columns that were dropped and added again since the source, whose new values must stay."""

from __future__ import annotations

from dataclasses import replace

from jobs.models import LargeTransaction
from jobs.pitr.servers import server_covering
from jobs.pitr.transactions.summary import Transaction
from jobs.repair.engine.model.changes import DroppedColumn, TableChanges
from jobs.repair.orders.order import RepairOrder
from jobs.repair.selections.compared_table import ComparedTable

ColumnKey = tuple[str, str, str]  # a schema, a table and a column


def recorded_drops(order: RepairOrder) -> set[ColumnKey]:
    """Return the columns whose drop the target's WAL has shown since the order's source."""
    start, _ = order.source.span(order.database)
    for backup in order.source.backups:  # A clone's period starts much earlier, but that would be a guess.
        start = backup.started_at or start
    rows = LargeTransaction.objects.filter(
        server=server_covering(order.database), database_name=order.target_name, time__gt=start
    )
    found: set[ColumnKey] = set()
    for row in rows.exclude(dropped_columns=[]):
        found.update((one.schema, one.table, one.column) for one in Transaction.from_row(row).dropped_columns)
    return found


def with_added_again(table: ComparedTable, drops: set[ColumnKey]) -> TableChanges:
    """Return a table's description, with the columns that were added again among its `dropped` ones."""
    changes = table.changes
    present = {column.name for column in table.live.columns}.difference(
        table.live.key, table.renamed.values()
    )
    dropped = list(changes.dropped)
    for column in changes.columns:
        name = column.name
        if name in present and ((*changes.key, name) in drops or _has_moved_back(table, name)):
            dropped.append(DroppedColumn(name, column.type))
    return replace(changes, dropped=dropped)


def _has_moved_back(table: ComparedTable, name: str) -> bool:
    """Return whether a column has left a gap, and now comes after one that it used to precede."""
    numbers = {column.name: column.number for column in table.live.columns}
    old_names = [column.name for column in table.old]
    followers = numbers.keys() & old_names[old_names.index(name) + 1 :]
    has_gap = not set(range(1, numbers[name])) <= set(numbers.values())
    return has_gap and any(numbers[other] < numbers[name] for other in followers)
