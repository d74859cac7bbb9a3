"""The checks of a repair's selection that run before its job is enqueued."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime

from django.contrib.auth.models import User

from jobs.errors import InvalidValue, ServiceError
from jobs.models import BackupJob
from jobs.pitr.transactions.summary import DroppedColumn
from jobs.repair.checks.disk_check import check_whole_tables
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.column_names import name_argument
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Period, Transactions
from jobs.repair.selections.conditions import check_conditions
from jobs.repair.selections.selection import Condition, RepairSelection
from jobs.repair.selections.table_patterns import match_tables
from jobs.repair.selections.typed_values import sql_spelling
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables, refuse_without_rows
from jobs.repair.sources.from_backup.plan import describe_with_key, partition_root, plan_repair
from jobs.repair.sources.from_period.plan import plan_period
from jobs.repair.sources.from_transaction.refusals import refuse_timescaledb
from jobs.restore.check import open_for_check
from jobs.runtime.finding import Finding
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.times import format_time
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import find_missing_rows
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.introspect.live_tables import list_tables


def check_selection(
    session: Session, order: RepairOrder, source: OldState, stopped: Callable[[], bool], *, by: User
) -> tuple[list[RelationKey], list[Finding]]:
    """Check an order's selection against the target and its backups, without reading rows.

    Return the live tables and warnings. Of a time, only the worker knows the old columns. Raises
    `ServiceError`, `PgToolsError` or `StoreError`.
    """
    selection, start, map_columns = order.selection, source.start, order.policy.map_columns
    end = source.end if isinstance(source, Period) else None

    def open_dump(backup: BackupJob) -> DumpedTables:
        copies, contents = open_for_check(backup, by, stopped, order.keys)
        return DumpedTables(contents, copies[0], selection.tables)

    try:
        if start.backup is None or (end and end.at):
            keys = _check_live_tables(session, selection, needs_key=end is None)
            return keys, check_whole_tables(session, order, source, keys, [])
        earlier = open_dump(start.backup)
        later = open_dump(end.backup) if end and end.backup else None
        if end is None:
            plan = plan_repair(session, earlier, selection, map_columns)
        else:
            plan = plan_period(session, earlier, later, selection, map_columns).repair
        for table in plan.tables:
            refuse_timescaledb(table.changes.key, table.types)
        keys = [table.changes.key for table in plan.tables]
        dumps = [earlier, later] if later else [earlier]
        return keys, check_whole_tables(session, order, source, keys, dumps)
    except JobFailed as error:
        raise ServiceError(str(error)) from error


def _check_live_tables(session: Session, selection: RepairSelection, *, needs_key: bool) -> list[RelationKey]:
    keys = match_tables(selection.tables, list_tables(session), "the target")
    unlogged = find_missing_rows(session, DumpFlags(), in_recovery=True).unlogged
    refuse_without_rows(set(map(qualified_name, keys)).intersection(unlogged))
    with read_only_transaction(session):
        roots = dict.fromkeys(partition_root(session, one) for one in queries.find_tables(session, keys))
        for table in roots:
            columns = catalog.describe(session, table).columns
            refuse_timescaledb(table.key, [column.name for column in columns])
            if needs_key:
                describe_with_key(session, table, selection.columns)
    return [table.key for table in roots]


def check_spelling(session: Session, order: RepairOrder, keys: Sequence[RelationKey]) -> list[Finding]:
    """Check the values that are written as in SQL. Raises `InvalidValue`.

    The job checks the others, because they may be valid for a type that their column had earlier.
    """
    where: list[Condition] = []
    where_new: list[Condition] = []
    for selection in (order.selection, *order.added_selections):
        if not selection.exact_values:
            where += filter(sql_spelling, selection.where)
            where_new += filter(sql_spelling, selection.where_new)
    if not (where or where_new):
        return []
    with read_only_transaction(session):
        tables = {table.oid: table.key for table in queries.find_tables(session, keys)}
        remarks = check_conditions(session, tables, where, where_new)
    return [Finding("warn", text.removesuffix(".")) for text in dict.fromkeys(remarks.warnings)]


def refuse_dropped_columns(source: Transactions) -> None:
    """Refuse a set whose first transaction dropped a column."""
    if source.dropped_columns and len(source.ids) > 1:
        raise InvalidValue(
            "transaction",
            f"The transaction {source.ids[0]} dropped a column, so it can be reverted only on its own. "
            "Revert the later ones first.",
        )


def bring_back_options(dropped: Iterable[DroppedColumn], just_before: datetime) -> list[str]:
    """Return the options of a repair for each table that lost columns, in backticks, as typed in a shell."""
    at = shlex.quote(format_time(just_before))
    columns: dict[str, list[str]] = {}
    for each in dropped:
        table = name_argument(*filter(None, (each.schema, each.table)))
        columns.setdefault(table, []).append(name_argument(each.column) if each.column else "NAME")
    return [
        f"`--at {at} --table {table} --column {' --column '.join(names)}`" for table, names in columns.items()
    ]
