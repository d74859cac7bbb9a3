"""Record the result of a drill on its backup, and handle failures caused by a corrupt copy."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from uuid import UUID

from django.db.models.functions import Now

from jobs.models import BackupJob, RestoreJob
from jobs.models.history import Proof
from jobs.processors import copies
from jobs.processors.base import HandBack, JobFailed
from jobs.processors.control import Control
from jobs.processors.drill.unproven import is_its_fault
from jobs.processors.explained import explained
from jobs.processors.restore import marking
from jobs.processors.stored import Checked, all_of
from jobs.queue import finish
from jobs.queue.rows import Job
from jobs.storage.base import StoreError


@contextmanager
def blaming(job: Job, backup: BackupJob, control: Control) -> Iterator[None]:
    """Mark the backup as having failed its drill if the block fails because of the backup.

    The result is recorded before the job fails. Raises `HandBack` instead if one copy is corrupt and another
    is available.
    """
    before = _good(backup, control)
    try:
        with explained(control):
            yield
    except JobFailed as failure:
        if not is_its_fault(failure):
            raise
        if _good(backup, control) == before:
            # The restore may have failed before the whole file was checksummed.
            _mark_damaged(backup, control)
        after = _good(backup, control)
        if after and before - after:
            raise HandBack("A copy is damaged; the drill begins again with another one.", 0) from failure
        control.patiently(lambda: _write_failed(job, backup))
        raise


def write_proof(job: Job, backup: BackupJob, proof: Proof, seconds: float | None = None) -> None:
    """Save a drill's result on the job and the backup. `seconds` is the duration of the restore.

    Call this in a transaction that holds the job's claim.
    """
    RestoreJob.objects.filter(id=job.id).update(proof=proof)
    BackupJob.objects.filter(id=backup.id).update(proof=proof, proof_at=Now(), restore_seconds=seconds)


def _write_failed(job: Job, backup: BackupJob) -> None:
    with finish.held(job):
        write_proof(job, backup, Proof.FAILED)


def _good(backup: BackupJob, control: Control) -> set[UUID]:
    return {copy.id for copy in control.patiently(lambda: copies.good(backup))}


def _mark_damaged(backup: BackupJob, control: Control) -> None:
    """Verify the copies in restore order until one is intact, marking the corrupt ones."""
    for stored in control.patiently(lambda: all_of(backup)):
        try:
            with marking(stored, control):
                Checked(stored, control.stopped).read_all()
        except StoreError:
            control.check()
        else:
            return
