"""pgbr's own database after it was restored from a backup: older than the world that it speaks of.

What waited or ran in it has ended since, or was lost with it. To run that now would restore over newer data,
and clear away what has been stored meanwhile. So it is told as ended, unknown how; objects in storages are
left alone, and `jobs.adopting` takes in those that are whole.

The row of `Origin` tells: a dump carries what is in it, never the number of the transaction that wrote it.
"""

from __future__ import annotations

import logging
from datetime import timedelta

import psycopg
from django.conf import settings
from django.db import connection, transaction
from django.db.models.functions import Now

from jobs.models import BackupCopy, BackupJob
from jobs.models.history import Status
from jobs.models.storage import CopyState
from jobs.queue.cancel import cancel
from jobs.queue.rows import as_job, execute, rows
from jobs.queue.verdict import Verdict, close
from pgbr.invocation import command

KNOWN = "SELECT written_by = xmin::text AS known FROM origin"
LOCKED = f"{KNOWN} FOR UPDATE"
# The row's new version has this transaction's number as its xmin. Not so within a savepoint.
MARK = """
INSERT INTO origin ("only", written_by)
VALUES (true, pg_current_xact_id()::xid::text)
ON CONFLICT ("only") DO UPDATE SET written_by = excluded.written_by
"""
# Not in tables of a version before.
CAN_MARK = "SELECT FROM pg_class WHERE oid = to_regclass('origin')"
RESTORED = f"{MARK}, restored_at = statement_timestamp()"
UNFINISHED = """
SELECT id, queue, user_id, payload, claim_id, attempts, max_attempts, stalls, schedule_id, slot, created_at,
       status, locked_by
FROM job_queue
WHERE status IN ('pending', 'active')
ORDER BY id
FOR UPDATE
"""
WAITED = (
    "pgbr's own database was restored from a backup of it, in which this job still waited. It may have run "
    "since, and is not run again by itself."
)
RAN = (
    "pgbr's own database was restored from a backup of it, in which this job still ran. How it ended is not "
    "known here, and it is not run again by itself."
)
ADOPT = " If the backup was completed, `adopt_storage` takes it in."

log = logging.getLogger(__name__)


def accept(host: str, port: int, user: str, password: str, dbname: str) -> None:
    """Of a copy that takes the original's place: nothing was missed, and what is unfinished goes on."""
    with psycopg.connect(host=host, port=port, user=user, password=password, dbname=dbname) as session:
        if session.execute(CAN_MARK).fetchone():
            session.execute(MARK.encode())


def settle_if_restored() -> bool:
    """Whether this database was restored since somebody last asked; then what it holds as unfinished is
    ended.

    To be asked before anything is claimed or cleared away. Within a transaction nothing is asked: what is
    found must be committed at once.
    """
    if connection.in_atomic_block or _known(KNOWN):
        return False
    with transaction.atomic():
        known = _known(LOCKED)
        if known is False:
            _settle()
        if not known:
            execute(MARK if known is None else RESTORED, {})
    return known is False


def _known(question: str) -> bool | None:
    """None: nobody has marked the row yet."""
    found = rows(question, {})
    return found[0]["known"] if found else None


def _settle() -> None:
    unfinished = rows(UNFINISHED, {})
    for row in unfinished:
        also = ADOPT if row["queue"] == "backup" else ""
        if row["status"] == "pending":
            cancel(row["id"], WAITED + also)
        else:
            close(as_job(row, row["locked_by"]), Verdict(Status.FAILED, RAN + also, None))
    # Their objects may have become whole. With these rows they would be cleared away.
    BackupCopy.objects.filter(state=CopyState.WRITING, is_first=True).delete()
    # Some may have been taken back from the trash meanwhile.
    BackupJob.objects.filter(trashed_at__isnull=False).update(trashed_at=Now())
    given_up = BackupCopy.objects.filter(delete_after__isnull=False)
    given_up.update(delete_after=Now() + timedelta(days=settings.TRASH_DAYS))
    log.warning(
        "pgbr's own database was restored from a backup of it: %d jobs that were unfinished then are ended. "
        "Take in what was backed up since: `%s`.",
        len(unfinished),
        command("adopt_storage STORAGE"),
    )
