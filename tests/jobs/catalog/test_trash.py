from __future__ import annotations

import uuid
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models import F
from django.db.models.functions import Now
from pytest_django.fixtures import Settings

from jobs.access.secrets import encrypt
from jobs.catalog import copies, deletion, trash
from jobs.catalog.artifact import copy_backup_file
from jobs.catalog.backup_queries import good_backups
from jobs.catalog.download import require_good_copies
from jobs.catalog.storages import default_storage, store_for
from jobs.models import ActivityEvent, BackupCopy, BackupJob, Database, Storage
from jobs.models.storage import CopyState
from jobs.services import NotFound, ServiceError
from tests import s3server
from tests.conftest import Enqueue
from tests.jobs.catalog.artifacts import backup_artifact
from tests.jobs.catalog.conftest import CONTENT, FinishedBackup, keys

pytestmark = pytest.mark.django_db


@pytest.fixture
def nas(user: User, tmp_path: Path) -> Storage:
    return Storage.objects.create(user=user, name="nas", kind="folder", folder=str(tmp_path / "nas"))


def days_later(days: float) -> None:
    """All that waits has waited for so long."""
    BackupJob.objects.update(trashed_at=F("trashed_at") - timedelta(days=days))
    BackupCopy.objects.update(next_attempt_at=F("next_attempt_at") - timedelta(days=days))


def actions() -> list[str]:
    return list(ActivityEvent.objects.order_by("at").values_list("action", flat=True))


# The wait ----------------------------------------------------------------------------------------


def test_trashed_backup_stays_readable_during_the_trash_period(finished_backup: FinishedBackup) -> None:
    backup = finished_backup()
    trash.move_to_trash(backup, by=backup.user, reason="by hand")
    days_later(6.9)
    assert trash.delete_expired() == 0
    backup.refresh_from_db()
    assert (bool(backup.trashed_at), backup.trash_reason) == (True, "by hand")
    assert b"".join(backup_artifact(backup).read()) == CONTENT
    assert not good_backups(BackupJob.objects.all()).exists()
    assert actions() == ["trash"]


def test_trashed_backup_is_deleted_after_the_trash_period(finished_backup: FinishedBackup) -> None:
    other, backup = finished_backup(), finished_backup()
    trash.move_to_trash(backup, by=backup.user)
    days_later(7.1)
    assert trash.delete_expired() == 1
    assert list(BackupJob.objects.all()) == [other]
    assert {key.partition(".")[0] for key in keys(default_storage())} == {f"shop/{other.id}"}


def test_trashed_failed_backup_is_deleted_after_the_trash_period(database: Database) -> None:
    failed = BackupJob.objects.create(user=database.user, database_name="shop", status="failed")
    trash.move_to_trash(failed, by=database.user)
    assert trash.delete_expired() == 0
    days_later(8)
    assert trash.delete_expired() == 1
    assert not BackupJob.objects.exists()


def test_backup_restored_from_trash_is_kept_and_pinned_if_it_was_scheduled(
    finished_backup: FinishedBackup,
) -> None:
    manual, scheduled = finished_backup(), finished_backup(schedule_id=uuid.uuid4())
    for backup in (manual, scheduled):
        trash.move_to_trash(backup, by=backup.user)
        assert trash.undelete(backup, by=backup.user) is (backup is scheduled)
    days_later(30)
    assert trash.delete_expired() == 0
    rows = BackupJob.objects.in_bulk([manual.id, scheduled.id])
    assert [rows[each.id].pinned for each in (manual, scheduled)] == [False, True]
    assert {row.trashed_at for row in rows.values()} == {None}


def test_another_user_cannot_restore_a_backup_from_the_trash(
    finished_backup: FinishedBackup, other_user: User
) -> None:
    backup = finished_backup()
    trash.move_to_trash(backup, by=backup.user)
    with pytest.raises(NotFound):
        trash.undelete(backup, by=other_user)
    assert BackupJob.objects.get().trashed_at


def test_undeleting_a_backup_that_is_not_in_the_trash_is_refused(finished_backup: FinishedBackup) -> None:
    backup = finished_backup()
    with pytest.raises(ServiceError, match="is not in the trash"):
        trash.undelete(backup, by=backup.user)


def test_backup_is_deleted_immediately_when_the_trash_is_disabled(
    finished_backup: FinishedBackup, settings: Settings
) -> None:
    settings.TRASH_DAYS = 0
    backup = finished_backup()
    trash.move_to_trash(backup, by=backup.user)
    assert not BackupJob.objects.exists()
    assert keys(default_storage()) == []


def test_queued_restore_prevents_deletion_of_its_trashed_backup(
    finished_backup: FinishedBackup, enqueue: Enqueue
) -> None:
    backup = finished_backup()
    trash.move_to_trash(backup, by=backup.user)
    job = enqueue("restore", {"backup_id": str(backup.id)})
    days_later(8)
    assert trash.delete_expired() == 0
    with pytest.raises(ServiceError, match="needed by a queued or running job"):
        trash.delete_permanently(backup, by=backup.user)
    type(job).objects.filter(id=job.id).update(status="completed")
    assert trash.delete_expired() == 1


def test_trash_purge_keeps_a_backup_that_was_pinned_directly_in_the_database(
    finished_backup: FinishedBackup,
) -> None:
    backup = finished_backup()
    trash.move_to_trash(backup, by=backup.user)
    BackupJob.objects.update(pinned=True)
    days_later(8)
    assert trash.delete_expired() == 0
    assert len(keys(default_storage())) == 3


# Refused -----------------------------------------------------------------------------------------


def test_pinned_and_running_backups_cannot_be_trashed_or_deleted(
    finished_backup: FinishedBackup, enqueue: Enqueue
) -> None:
    pinned = finished_backup(pinned=True)
    job = enqueue("backup")
    running = BackupJob.objects.create(id=job.id, user=job.user, database_name="shop", status="running")
    for delete in (trash.move_to_trash, trash.delete_permanently):
        with pytest.raises(ServiceError, match=r"is pinned\. Unpin it first"):
            delete(pinned, by=pinned.user)
        with pytest.raises(ServiceError, match="has not finished"):
            delete(running, by=running.user)
    assert BackupJob.objects.filter(trashed_at=None).count() == 2
    assert len(keys(default_storage())) == 3


def test_backup_in_the_trash_or_being_deleted_cannot_be_pinned(finished_backup: FinishedBackup) -> None:
    backup = finished_backup()
    trash.move_to_trash(backup, by=backup.user)
    with pytest.raises(ServiceError, match="from the trash instead"):
        trash.set_pinned(backup, True, by=backup.user)
    BackupJob.objects.update(trashed_at=None)
    BackupCopy.objects.update(state=CopyState.DELETING)
    with pytest.raises(ServiceError, match="already being deleted"):
        trash.set_pinned(backup, True, by=backup.user)


# For good ----------------------------------------------------------------------------------------


def test_permanent_deletion_removes_the_dump_manifest_and_globals(finished_backup: FinishedBackup) -> None:
    other, backup = finished_backup(), finished_backup()
    assert trash.delete_permanently(backup, by=backup.user)
    assert list(BackupCopy.objects.values_list("backup_id", flat=True)) == [other.id]
    assert {key.partition(".")[0] for key in keys(default_storage())} == {f"shop/{other.id}"}
    event = ActivityEvent.objects.get()
    assert (event.action, event.object_id, event.detail["database"]) == ("delete", str(backup.id), "shop")


def test_permanent_deletion_succeeds_if_the_dump_is_already_missing(finished_backup: FinishedBackup) -> None:
    backup = finished_backup()
    (copy,) = require_good_copies(backup)
    copy_backup_file(copy).store.delete(copy.storage_key)
    assert trash.delete_permanently(backup, by=backup.user)
    assert keys(default_storage()) == []


@pytest.fixture
def no_delete(s3_storage: Storage) -> Iterator[Storage]:
    who = s3server.NO_DELETE
    Storage.objects.filter(id=s3_storage.id).update(
        access_key_id=who.access_key, sealed_secret=encrypt(who.secret_key)
    )
    s3_storage.refresh_from_db()
    yield s3_storage
    s3server.shared().client().delete_objects(
        Bucket=s3_storage.bucket, Delete={"Objects": [{"Key": key} for key in keys(s3_storage)]}
    )


def test_denied_s3_deletion_keeps_the_backup_valid_and_is_retried(
    finished_backup: FinishedBackup, no_delete: Storage
) -> None:
    backup = finished_backup(no_delete)
    assert not trash.delete_permanently(backup, by=backup.user)
    (copy,) = require_good_copies(backup)
    assert b"".join(copy_backup_file(copy).store.read(copy.storage_key)) == CONTENT
    assert "s3:DeleteObject" in (copy.error or "")
    assert trash.delete_expired() == 0
    who = s3server.FULL
    Storage.objects.update(access_key_id=who.access_key, sealed_secret=encrypt(who.secret_key))
    days_later(8)
    assert trash.delete_expired() == 1
    assert keys(no_delete) == []


def test_half_deleted_copy_is_invalid_and_its_other_files_are_removed_later(
    finished_backup: FinishedBackup, nas: Storage
) -> None:
    """Deletion stopped half-way: the artifact went, the rest could not."""
    backup = finished_backup(nas)
    copy = backup.copies.get()
    store_for(nas).delete(copy.storage_key)
    roles = Path(nas.folder) / f"{copy.storage_key}.globals.sql"
    roles.unlink()
    roles.mkdir()
    assert not trash.delete_permanently(backup, by=backup.user)
    copy.refresh_from_db()
    assert (copy.state, bool(copy.error), copy.attempts) == ("deleting", True, 1)
    with pytest.raises(NotFound, match="has no stored copy"):
        require_good_copies(backup)
    roles.rmdir()
    assert deletion.delete_due() == 0, "it is not due yet"
    days_later(1)
    assert deletion.delete_due() == 1
    assert not BackupJob.objects.exists()


def test_copy_in_progress_of_a_deleted_backup_is_removed_after_its_lease_expires(
    finished_backup: FinishedBackup, nas: Storage
) -> None:
    Path(nas.folder).mkdir()
    backup = finished_backup()
    BackupCopy.objects.create(
        backup=backup, storage=nas, storage_key="k", state=CopyState.WRITING, is_first=False,
        claim_id=uuid.uuid4(), next_attempt_at=Now() + timedelta(minutes=2),
    )  # fmt: skip
    assert not trash.delete_permanently(backup, by=backup.user)
    assert keys(default_storage()) == []
    days_later(1)
    assert deletion.delete_due() == 1
    assert not BackupJob.objects.exists()


@pytest.mark.parametrize("cleared", [Now(), None], ids=["cleared away", "still there"])
def test_leftover_copy_of_a_dead_run_does_not_keep_a_deleted_backups_row(
    finished_backup: FinishedBackup, nas: Storage, cleared: Any
) -> None:
    Path(nas.folder).mkdir()
    backup = finished_backup()
    backup.copies.update(state=CopyState.DELETING)  # as retention does, for which it was surplus
    BackupCopy.objects.create(
        backup=backup, storage=nas, storage_key="k", claim_id=uuid.uuid4(), cleared_at=cleared
    )
    assert deletion.delete_due() == 1
    days_later(1)
    copies.sweep_unfinished()
    assert deletion.delete_due() == 1
    assert not BackupJob.objects.exists()


def test_deletion_task_keeps_the_copy_that_a_running_backup_is_writing(
    finished_backup: FinishedBackup, nas: Storage
) -> None:
    backup = finished_backup()
    backup.copies.update(state=CopyState.DELETING)
    BackupJob.objects.update(status="running")
    BackupCopy.objects.create(backup=backup, storage=nas, storage_key="k", claim_id=uuid.uuid4())
    assert deletion.delete_due() == 1
    assert BackupCopy.objects.get().state == CopyState.WRITING


def test_deletion_task_tries_an_unreachable_storage_once_per_round(
    finished_backup: FinishedBackup, s3_storage: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups = [finished_backup(s3_storage) for _ in range(3)]
    Storage.objects.filter(id=s3_storage.id).update(endpoint="http://127.0.0.1:1")
    monkeypatch.setattr(deletion, "RETRY_SECONDS", 0)
    BackupCopy.objects.update(state=CopyState.DELETING)
    assert deletion.delete_due() == 0
    assert sorted(BackupCopy.objects.values_list("attempts", flat=True)) == [0, 0, 1]
    Storage.objects.filter(id=s3_storage.id).update(endpoint=s3_storage.endpoint)
    BackupCopy.objects.update(next_attempt_at=Now())
    assert deletion.delete_due() == len(backups)
