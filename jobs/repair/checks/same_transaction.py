"""The rows that a transaction changed when it dropped a column, which bringing the column back leaves out.

For example, an application that lets its users define fields also deletes the field's description.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from jobs.models import LargeTransaction
from jobs.pitr.transactions.summary import Transaction
from jobs.repair.engine.model.conventions import MIGRATION_TABLES
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Period


def row_changes_of(transaction: Transaction) -> Transaction | None:
    """Return only a transaction's changes to rows, without the records of migrations, if it made any."""
    tables = tuple(each for each in transaction.tables if each.table not in MIGRATION_TABLES)
    return replace(transaction, tables=tables, dropped_columns=(), rewritten=()) if tables else None


def left_rows_warnings(order: RepairOrder) -> list[str]:
    """Return a warning if a repair takes columns from just before a transaction that also changed rows."""
    source = order.source
    if not (isinstance(source, OldState) and source.start.at and order.selection.columns):
        return []
    row = LargeTransaction.objects.filter(
        server=source.server,
        database_name=source.database_name,
        time=source.start.at + timedelta(microseconds=1),
    ).first()
    if row is None or not row.dropped_columns or isinstance(source, Period):
        return []
    rest = row_changes_of(Transaction.from_row(row))
    if rest is None:
        return []
    return [
        f"The transaction that dropped the column also {rest.summary}. This repair does not take that back. "
        f"To take back both, revert the transaction {rest.id}."
    ]
