"""The checks of a repair's selection that run before its job is enqueued."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from django.contrib.auth.models import User

from jobs.errors import ServiceError
from jobs.models import BackupJob
from jobs.pgtools.archive.relations import RelationKey
from jobs.pgtools.connection.session import read_only_transaction
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.missing_rows import MissingRows, find_missing_rows
from jobs.pgtools.introspect.live_tables import list_tables
from jobs.pgtools.inventory import qualified_name
from jobs.processors.base import JobFailed
from jobs.repair.backup.dumped_tables import DumpedTables, match_tables, refuse_without_rows
from jobs.repair.backup.plan import describe_with_key, partition_root, plan_repair
from jobs.repair.backup.selection import Selection
from jobs.restore.check import open_for_check
from jobs.restore.tables import queries
from jobs.restore.target.sessions import Session


def check_selection(
    session: Session,
    backup: BackupJob | None,
    keys: Sequence[str],
    selection: Selection,
    stopped: Callable[[], bool],
    *,
    by: User,
) -> list[RelationKey]:
    """Check a selection against the target and a backup, without reading rows. Return the live tables.

    A repair from a time has no `backup`, and only its worker knows the old columns. Raises `ServiceError`,
    `PgToolsError` or `StoreError`.
    """
    try:
        if backup is None:
            return _check_live_tables(session, selection)
        copies, contents = open_for_check(backup, by, stopped, keys)
        dump = DumpedTables(contents, MissingRows.from_manifest(copies[0].manifest), selection.tables)
        return [table.changes.key for table in plan_repair(session, dump, selection).tables]
    except JobFailed as error:
        raise ServiceError(str(error)) from error


def _check_live_tables(session: Session, selection: Selection) -> list[RelationKey]:
    keys = match_tables(selection.tables, list_tables(session), "the target")
    unlogged = find_missing_rows(session, DumpFlags(), in_recovery=True).unlogged
    refuse_without_rows(set(map(qualified_name, keys)).intersection(unlogged))
    with read_only_transaction(session):
        roots = dict.fromkeys(partition_root(session, one) for one in queries.find_tables(session, keys))
        return [describe_with_key(session, table, selection.columns).table.key for table in roots]
