"""Reconciliation of the metadata database after it has been restored from a backup.

A restored metadata database is out of date. The jobs that it lists as queued or running have since finished
or been lost. Running them now could restore over newer data and clean up backups that were stored in the
meantime. They are therefore ended with an unknown outcome. Objects in storages are left untouched, and
`jobs.catalog.importing` can import the complete ones.

The `Origin` row reveals a restore: a dump preserves the row's contents, but not the id of the transaction
that wrote it.
"""

from __future__ import annotations

import logging
from datetime import timedelta

import psycopg
from django.conf import settings
from django.db import connection, transaction
from django.db.models.functions import Now

from jobs.metadata.sql import execute, fetch_rows
from jobs.models import BackupCopy, BackupJob
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.queue.cancel import cancel
from jobs.queue.finish import JobResult, finalize_job
from jobs.queue.job import to_job
from jobs.queue.sql import JOB_COLUMNS
from pgbr.invocation import command

IS_ORIGINAL_SQL = "SELECT written_by = xmin::text AS known FROM origin"
LOCK_ORIGIN_SQL = f"{IS_ORIGINAL_SQL} FOR UPDATE"
# The new row version has this transaction's id as its xmin. That does not hold inside a savepoint.
MARK_ORIGINAL_SQL = """
INSERT INTO origin ("only", written_by)
VALUES (true, pg_current_xact_id()::xid::text)
ON CONFLICT ("only") DO UPDATE SET written_by = excluded.written_by
"""
# The table does not exist in the schema of older versions.
HAS_ORIGIN_SQL = "SELECT FROM pg_class WHERE oid = to_regclass('origin')"
MARK_RESTORED_SQL = f"{MARK_ORIGINAL_SQL}, restored_at = statement_timestamp()"
UNFINISHED_JOBS_SQL = f"""
SELECT {JOB_COLUMNS}, status, locked_by
FROM job_queue
WHERE status IN ('pending', 'active')
ORDER BY id
FOR UPDATE
"""  # noqa: S608  # built only from a constant
WAS_QUEUED_MESSAGE = (
    "The metadata database was restored from a backup in which this job was still queued. It may have run "
    "since, so it is not started automatically."
)
WAS_RUNNING_MESSAGE = (
    "The metadata database was restored from a backup in which this job was still running. Its result is "
    "unknown, and it is not retried automatically."
)
IMPORT_HINT = f" If the backup completed, `{command('storage import')}` imports it."

log = logging.getLogger(__name__)


def mark_as_original(host: str, port: int, user: str, password: str, dbname: str) -> None:
    """Mark a copy of the metadata database as the original, so that it does not count as restored.

    Use this when the copy replaces the original without missing any changes. Its unfinished jobs then
    continue.
    """
    with psycopg.connect(host=host, port=port, user=user, password=password, dbname=dbname) as session:
        if session.execute(HAS_ORIGIN_SQL).fetchone():
            session.execute(MARK_ORIGINAL_SQL.encode())


def reconcile_if_restored() -> bool:
    """End all unfinished jobs if the metadata database was restored from a backup since the last call.

    Return whether it was. Call this before claiming a job or cleaning anything up. Inside a transaction it
    does nothing and returns False, because its changes must be committed immediately.
    """
    if connection.in_atomic_block or _is_original(IS_ORIGINAL_SQL):
        return False
    with transaction.atomic():
        known = _is_original(LOCK_ORIGIN_SQL)
        if known is False:
            _reconcile()
        if not known:
            execute(MARK_ORIGINAL_SQL if known is None else MARK_RESTORED_SQL, {})
    return known is False


def _is_original(statement: str) -> bool | None:
    """Return whether the metadata database is the original rather than a restored copy.

    Return None if the `Origin` row, which reveals this, has not been written yet.
    """
    found = fetch_rows(statement, {})
    return found[0]["known"] if found else None


def _reconcile() -> None:
    unfinished = fetch_rows(UNFINISHED_JOBS_SQL, {})
    for row in unfinished:
        hint = IMPORT_HINT if row["queue"] == "backup" else ""
        if row["status"] == "pending":
            cancel(row["id"], WAS_QUEUED_MESSAGE + hint)
        else:
            job = to_job(row, row["locked_by"])
            finalize_job(job, JobResult(Status.FAILED, WAS_RUNNING_MESSAGE + hint, None))
    # These objects may have been completed since. If their rows remained, they would be cleaned up.
    BackupCopy.objects.filter(state=CopyState.WRITING, is_first=True).delete()
    # Restart the trash period, because some backups may have been restored from the trash since.
    BackupJob.objects.filter(trashed_at__isnull=False).update(trashed_at=Now())
    expired = BackupCopy.objects.filter(delete_after__isnull=False)
    expired.update(delete_after=Now() + timedelta(days=settings.TRASH_DAYS))
    log.warning(
        "The metadata database was restored from a backup, and %d jobs that were unfinished in it have "
        "been closed. To import newer backups, run `%s`.",
        len(unfinished),
        command("storage import STORAGE"),
    )
