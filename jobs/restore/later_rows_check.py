"""Count for the pre-flight check how many later rows a table restore would remove.

The backup's rows are loaded into temporary tables, in a transaction that is rolled back and blocks no writer.
"""

from __future__ import annotations

import logging
from contextlib import closing
from functools import partial
from uuid import uuid4

import psycopg

from jobs.catalog.artifact import BackupFile, VerifyingReader
from jobs.errors import ServiceError
from jobs.restore.loader import ArchiveLoader
from jobs.restore.prepare import PreflightResult
from jobs.restore.staging import stage_backup_file
from jobs.restore.tables.in_place_restore import create_staging_table, load_rows, script_source
from jobs.restore.tables.later_rows import (
    COUNTED_LATER,
    RemovedRows,
    count_before,
    counted_findings,
    uncounted_finding,
)
from jobs.restore.tables.move_rows import LiveTable
from jobs.restore.tables.plan import TablePlan
from jobs.runtime.control import JobControl
from jobs.runtime.finding import LaterRows
from jobs.runtime.interface import JobFailed
from jobs.runtime.request_limits import CONNECT_SECONDS, time_limit, work_directory
from jobs.target import sessions
from jobs.target.lock import TargetLock
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.script.errors import Interrupted
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.storage.base import StoreError
from pgbr.util.text import format_names

COUNT_SECONDS = 10.0  # A user is waiting.
MAX_BYTES = 256 * 2**20  # A larger backup file is not likely to be read in that time.

log = logging.getLogger(__name__)


def check_later_rows(
    conninfo: Conninfo, stored: BackupFile, contents: Contents, preflight: PreflightResult
) -> list[LaterRows]:
    """Return a warning with the number of later rows that a table restore removes, or that it is unknown."""
    flags, plan = preflight.flags, preflight.tables
    if plan is None:
        drops = flags.tables and flags.clean and not preflight.facts.empty
        return (
            [uncounted_finding(format_names(flags.tables), "The tables are dropped first.")] if drops else []
        )
    if not plan.replaced:
        return []
    # The statements in an upload may do anything, so they do not run before the user confirms.
    if not stored.is_upload and stored.size <= MAX_BYTES:
        try:
            with time_limit(COUNT_SECONDS, "Counting") as control, limits.lifted():
                return counted_findings(_count(conninfo, stored, contents, preflight, plan, control))
        except (
            ServiceError,
            PgToolsError,
            StoreError,
            JobFailed,
            Interrupted,
            psycopg.Error,
            OSError,
        ) as error:
            # The error's text may quote row values.
            log.debug("did not count the later rows for %s: %s", stored.key, type(error).__name__)
    names = format_names(qualified_name(table.key) for table in plan.journal.tables if not table.created)
    return [uncounted_finding(names, f"The check could not compare the rows in advance. {COUNTED_LATER}")]


def _count(
    conninfo: Conninfo,
    stored: BackupFile,
    contents: Contents,
    preflight: PreflightResult,
    plan: TablePlan,
    control: JobControl,
) -> list[RemovedRows]:
    assert contents.toc is not None  # noqa: S101  # Only archives are restored in place.
    flags = RestoreFlags(role=preflight.flags.role, lock_timeout=1)
    conninfo = conninfo.with_connect_timeout(CONNECT_SECONDS).replace_database(preflight.facts.name)
    with (
        work_directory("check") as folder,
        # The lock is not acquired. It only gives the loader its sessions and its directory.
        closing(TargetLock(conninfo, conninfo.dbname, folder, uuid4())) as target,
    ):
        target.application_name = "pgbr check"
        loader = ArchiveLoader(contents, flags, "existing", preflight.plan, target, control, stored.size)
        archive = stage_backup_file(stored, loader, folder, VerifyingReader(stored, control.stopped))
        with (
            closing(target.open_session(target.name)) as session,
            control.kill_on_stop(partial(sessions.cancel_statement, session)),
            control.kill_on_stop(target.session_group.disconnect_all),
        ):
            loader.begin(conninfo, None)
            transaction = Transaction(session, flags, control.stopped)
            transaction.use_monetary(preflight.plan.formats.monetary)
            counts = []
            for number, table in enumerate(plan.journal.tables):
                if live := LiveTable.find(session, table):
                    staged = "pg_temp", f"pgbr_check_{number}"
                    create_staging_table(session, staged, table.columns)
                    load_rows(
                        transaction,
                        contents.toc,
                        plan.data[table.key],
                        staged,
                        script_source(loader, archive),
                    )
                    counts.append(count_before(session, live, staged))
            return counts
