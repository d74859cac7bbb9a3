"""A worker that hangs at the start of a job, and wakes when that is another's, takes nothing of theirs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from uuid import uuid4

import pytest

from jobs.models import BackupCopy, Storage
from jobs.processors import backup, copies
from jobs.processors.manifest import manifest
from jobs.queue.rows import Job

from .conftest import Backups, Source, in_a_thread


def wakes(job: Job) -> None:
    """With an older claim of this job, and does what a backup begins with."""
    for copy in copies.leftovers(replace(job, claim_id=uuid4())):
        copies.clear(copy)


@pytest.mark.parametrize("where", ["folder", "s3_storage"])
def test_the_artifact_that_waits_for_its_verdict_stays(
    backups: Backups,
    shop: Source,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
    where: str,
) -> None:
    def meanwhile(job: Job, *arguments: Any, **values: Any) -> dict[str, Any]:
        in_a_thread(lambda: wakes(job))
        return manifest(job, *arguments, **values)

    monkeypatch.setattr(backup, "manifest", meanwhile)
    row = backups.take(shop.url, {}, request.getfixturevalue(where))
    assert row.status == "completed"
    assert len(backups.artifact(row)) == row.size


def test_a_further_copy_that_is_being_made_stays(backups: Backups, shop: Source, s3_storage: Storage) -> None:
    row = backups.take(shop.url, {})
    BackupCopy.objects.create(
        backup=row, storage=s3_storage, storage_key="a/b", is_first=False, claim_id=uuid4()
    )
    wakes(backups.runs[0].job)
    assert not row.copies.exclude(cleared_at=None).exists()
