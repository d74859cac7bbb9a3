"""A worker that hangs at the start of a job, and wakes when that is done, takes no copy for its leftover.

While its successor still works: `tests/restore/test_overtaken.py`.
"""

from __future__ import annotations

from dataclasses import replace
from uuid import uuid4

from jobs.catalog import copies
from jobs.models import BackupCopy, Storage
from jobs.queue.job import Job
from tests.backup.conftest import Backups, Source


def wakes(job: Job) -> None:
    """With an older claim of this job, and does what a backup begins with."""
    for copy in copies.leftover_copies(replace(job, claim_id=uuid4())):
        copies.discard_unfinished(copy)


def test_a_further_copy_that_is_being_made_stays(backups: Backups, shop: Source, s3_storage: Storage) -> None:
    row = backups.take(shop.url, {})
    BackupCopy.objects.create(
        backup=row, storage=s3_storage, storage_key="a/b", is_first=False, claim_id=uuid4()
    )
    wakes(backups.runs[0].job)
    assert not row.copies.exclude(cleared_at=None).exists()
