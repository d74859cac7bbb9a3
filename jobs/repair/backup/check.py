"""The checks of a repair's selection that run before its job is enqueued."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack

from django.contrib.auth.models import User

from jobs.catalog.encryption import require_key
from jobs.databases.conninfo import conninfo_for
from jobs.errors import ServiceError
from jobs.models import BackupJob, Database
from jobs.pgtools.connection.session import read_only_transaction
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.missing_rows import MissingRows, find_missing_rows
from jobs.pgtools.introspect.live_tables import list_tables
from jobs.pgtools.inventory import qualified_name
from jobs.processors.base import JobFailed
from jobs.processors.request_limits import CONNECT_SECONDS, interactive_call, work_directory
from jobs.repair.backup.dumped_tables import DumpedTables, match_tables, refuse_without_rows
from jobs.repair.backup.plan import describe_with_key, partition_root, plan_repair
from jobs.repair.backup.selection import Selection
from jobs.restore.check import open_for_check, open_sessions
from jobs.restore.tables import queries
from jobs.restore.target.sessions import Session


def check_selection(
    database: Database,
    target_name: str,
    backup: BackupJob | None,
    keys: Sequence[str],
    selection: Selection,
    *,
    by: User,
) -> list[str]:
    """Check a selection against the target and a backup, without reading rows. Return the tables' names.

    A repair from a time has no `backup`, and only its worker knows the old columns. The caller checks the
    user's access to the target. Raises `ServiceError`, `PgToolsError` or `StoreError`.
    """
    selection.require_valid()
    conninfo = conninfo_for(database).with_connect_timeout(CONNECT_SECONDS)
    if backup is not None:
        require_key(backup, keys)
    with interactive_call(by, "The pre-flight check") as control, ExitStack() as stack:
        _, inside = open_sessions(conninfo, target_name, stack.enter_context(work_directory("check")), stack)
        if inside is None:
            raise ServiceError(
                f'The database "{target_name}" does not exist on {conninfo.host_label}, or refuses the role.'
            )
        try:
            if backup is None:
                return _check_live_tables(inside, selection)
            copies, contents = open_for_check(backup, by, control.stopped, keys)
            dump = DumpedTables(contents, MissingRows.from_manifest(copies[0].manifest), selection.tables)
            return [table.live.name for table in plan_repair(inside, dump, selection).tables]
        except JobFailed as error:
            raise ServiceError(str(error)) from error


def _check_live_tables(session: Session, selection: Selection) -> list[str]:
    keys = match_tables(selection.tables, list_tables(session), "the target")
    unlogged = find_missing_rows(session, DumpFlags(), in_recovery=True).unlogged
    refuse_without_rows(set(map(qualified_name, keys)).intersection(unlogged))
    with read_only_transaction(session):
        roots = dict.fromkeys(partition_root(session, one) for one in queries.find_tables(session, keys))
        return [describe_with_key(session, table, selection.columns).name for table in roots]
