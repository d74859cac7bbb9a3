"""The rows of backup_copies around the objects they stand for.

A row is there before the first byte is, and names what it takes to clear the object away: so an object
without a verdict can be found and removed by whoever comes next, however its worker ended.
"""

from __future__ import annotations

import logging
from datetime import timedelta
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now

from jobs.crypto import CannotDecrypt
from jobs.models import BackupCopy, BackupJob, QueuedJob, Storage
from jobs.models.storage import CopyState, StorageKind
from jobs.processors.control import Control
from jobs.queue.connections import borrowed
from jobs.queue.rows import Job
from jobs.storage.base import StoreError
from jobs.storage.keys import globals_key, manifest_key
from jobs.stores import out_of_reach, store_for, stored_keys_for

DAMAGED_PAUSE = timedelta(minutes=1)
# For so long a request may still arrive whose sender is dead, or has given up waiting for the answer.
ON_ITS_WAY = timedelta(minutes=3)

log = logging.getLogger(__name__)


def begin(job: Job, storage: Storage, key: str) -> BackupCopy:
    """May be called again when the answer to the first call got lost."""
    return BackupCopy.objects.get_or_create(
        storage=storage,
        storage_key=key,
        claim_id=job.claim_id,
        defaults={"backup_id": job.id, "state": CopyState.WRITING},
    )[0]


def remember_token(copy: BackupCopy, control: Control, token: str) -> None:
    """Called by a writer once its store has given the unfinished object a name.

    Also kept in memory: a worker that lost its claim clears its object away when the row has gone already.
    """
    copy.upload_token = token
    control.patiently(lambda: BackupCopy.objects.filter(id=copy.id).update(upload_token=token))


def mark_good(copy_id: UUID, *, size: int, sha256: str, has_globals: bool) -> None:
    BackupCopy.objects.filter(id=copy_id).update(
        state=CopyState.GOOD,
        upload_token="",
        size=size,
        sha256=sha256,
        has_globals=has_globals,
        completed_at=Now(),
        verified_at=Now(),
    )


def good(backup: BackupJob) -> list[BackupCopy]:
    """What can be read of it, the first choice in front: folders, which are near and cost no traffic, then
    the oldest."""
    rows = backup.copies.filter(state=CopyState.GOOD).select_related("storage").order_by("created_at")
    return sorted(rows, key=lambda copy: copy.storage.kind != StorageKind.FOLDER)


def kept_keys_of(backup: BackupJob) -> list[str]:
    """The private age keys that pgbr keeps and may try on it; none where it is not sealed.

    Those of every storage that its owner may seal, or that has or is to get a copy of it: all copies are the
    same bytes, and the one beside which the key is kept may be the one that is lost. A key that
    ENCRYPTION_KEY does not open any more is as good as none: then somebody has to give it.

    What is known by `hearsay` may be anybody's file: it gets no key by having been copied somewhere.
    """
    if not backup.described.get("sealed"):
        return []
    holding = [] if backup.hearsay else backup.copies.values_list("storage_id", flat=True)
    return stored_keys_for(backup.user, holding)


def troubles(backup: BackupJob) -> list[str]:
    """Why those of its copies that failed cannot be read."""
    rows = backup.copies.filter(state=CopyState.FAILED, error__isnull=False).order_by("created_at")
    return [copy.error or "" for copy in rows]


def suspect(copy_ids: list[UUID]) -> None:
    """Have them read whole next (`jobs.verifying`): only that tells damage from what pgbr cannot read."""
    BackupCopy.objects.filter(id__in=copy_ids).update(verify_wanted=True)


def mark_damaged(copy_id: UUID, error: str) -> None:
    """Nobody reads from it any more. It is looked at again soon (`jobs.copying`): found whole after all it is
    good again, and where there is another good copy it is made anew."""
    BackupCopy.objects.filter(id=copy_id, state=CopyState.GOOD).update(
        state=CopyState.FAILED, claim_id=None, error=error, next_attempt_at=Now() + DAMAGED_PAUSE
    )


def clear(copy: BackupCopy, *, at_rest: bool = False) -> bool:
    """Remove an object that has no verdict; whether that worked. The sweep tries again.

    Its row goes, too, if its writer is `at_rest`: has ended, and every request of it was answered. Else the
    store may still be about to take what a worker sent that is dead by now, and would hold an object that no
    row speaks of: the sweep removes that once it must have arrived, and then the row.

    Asks the database first: whatever made somebody believe that there is no verdict, a good copy stays.
    """
    with borrowed():
        if BackupCopy.objects.filter(id=copy.id, state=CopyState.GOOD).exists():
            return False
    try:
        store = store_for(copy.storage)
        store.discard(copy.storage_key, copy.upload_token)
        for key in (copy.storage_key, globals_key(copy.storage_key), manifest_key(copy.storage_key)):
            store.discard_all(key)
            store.delete(key)
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not clear away %s: %s", copy.storage_key, error, extra={"job": copy.backup_id})
        with borrowed():
            BackupCopy.objects.filter(id=copy.id, state=CopyState.WRITING).update(error=str(error))
        return False
    with borrowed():
        row = BackupCopy.objects.filter(id=copy.id, state=CopyState.WRITING)
        if at_rest or copy.cleared_at is not None:
            row.delete()
        else:
            row.update(cleared_at=Now(), error=None)
    return True


def leftovers(job: Job) -> list[BackupCopy]:
    """What earlier claims of this job began and never finished, and nobody has cleared away yet."""
    return list(_orphans().filter(backup_id=job.id, cleared_at=None))


def sweep_unfinished() -> int:
    """Clear away what no running claim is writing any more. An upkeep duty."""
    due = Q(cleared_at=None) | Q(cleared_at__lte=Now() - ON_ITS_WAY)
    return sum(clear(copy) for copy in _orphans().filter(due).exclude(storage_id__in=out_of_reach()))


def _orphans() -> QuerySet[BackupCopy]:
    """Begun under a claim that is over, and so never to be good. Only the queue can say which those are: to
    a worker that wakes after its job was given away, "another claim than mine" is its successor's."""
    writing = QueuedJob.objects.filter(status="active", claim_id=OuterRef("claim_id"))
    rows = BackupCopy.objects.filter(~Exists(writing), state=CopyState.WRITING, is_first=True)
    return rows.select_related("storage")
