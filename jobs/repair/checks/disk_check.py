"""Say before a repair from a backup, a time or a period if it loads a whole table into the target."""

from __future__ import annotations

from collections.abc import Sequence

from jobs.repair.engine.tables import catalog, live_table
from jobs.repair.engine.tables.column_names import find_in_table
from jobs.repair.engine.tables.key_columns import numbered_key
from jobs.repair.keys.truncations import truncated_tables
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Period
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.runtime.finding import Finding
from jobs.target.tables import queries, sequences
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_bytes

MIN_BYTES = 64 * 2**20  # The batches of any comparison need as much.
DROPPED = "A dropped column needs the key and the value of every row."
EMPTIED = "The table was emptied or its sequence was set back, so each old row can matter."
PARENT = "In a period, a condition that reaches child tables needs all rows of their parent."
INSERTS = "A period cannot compare a backup with INSERT statements on the worker."


def check_whole_tables(
    session: Session,
    order: RepairOrder,
    source: OldState,
    keys: Sequence[RelationKey],
    dumps: Sequence[DumpedTables],
) -> list[Finding]:
    """Return a warning for each large table. `dumps` are those of the source's states that exist already."""
    truncated = truncated_tables(order, source)
    findings = []
    with read_only_transaction(session):
        tables = queries.find_tables(session, keys)
        parents = live_table.parents_among(session, tables)
        has_dropped_column = _has_dropped_column(session, order.selection.columns, tables)
        is_narrowed = bool(order.selection.where)
        for table in tables:
            parts = [part.key for part in queries.with_partitions(session, [table])]
            size = max([live_table.size(session, table), *(dump.size(parts) for dump in dumps)])
            if not dumps and table.key in truncated and is_narrowed and table.oid in parents:
                findings.append(_warning(table, "of unknown size at that time", EMPTIED))
                continue
            if size < MIN_BYTES:
                continue
            was_emptied = table.key in truncated or _was_set_back(session, table, dumps)
            if isinstance(source, Period):
                reason = _reason_in_period(order, dumps, is_parent=len(tables) > 1 and table.oid in parents)
                reason = reason or (EMPTIED if was_emptied else "")
            elif has_dropped_column and not is_narrowed:
                reason = DROPPED
            elif was_emptied and (table.oid in parents or not is_narrowed):
                reason = EMPTIED
            else:
                reason = ""
            if reason:
                findings.append(_warning(table, format_bytes(size), reason))
    return findings


def _reason_in_period(order: RepairOrder, dumps: Sequence[DumpedTables], *, is_parent: bool) -> str:
    if is_parent and (order.selection.where or order.selection.where_new):
        return PARENT
    for dump in dumps:
        if not all(rows.copy for _, rows in dump.data(dump.selected)):
            return INSERTS
    return ""


def _has_dropped_column(session: Session, columns: Sequence[str], tables: Sequence[Table]) -> bool:
    absent = set(columns)
    for live in catalog.describe_all(session, tables if absent else []).values():
        names = [column.name for column in live.columns]
        absent = {text for text in absent if not find_in_table(text, live.table.key, names)}
    return bool(absent)


def _was_set_back(session: Session, table: Table, dumps: Sequence[DumpedTables]) -> bool:
    key = numbered_key(session, catalog.describe(session, table))
    if key is None or not dumps:
        return False
    return any(position.key == key.sequence for position in sequences.behind(session, dumps[0].sequences()))


def _warning(table: Table, size: str, reason: str) -> Finding:
    return Finding(
        "warn",
        f"The repair may load all rows of {qualified_name(table.key)} ({size}) into temporary "
        "tables on the target's server",
        reason,
        "Check that its disk has several times that much free space.",
    )
