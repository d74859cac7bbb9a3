"""All data of an account goes: its rows at once, what is stored as soon as its storages let it."""

from __future__ import annotations

import os
import signal
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import IntegrityError, connection
from django.db.models.functions import Now
from django.utils import timezone

from jobs.catalog import deletion, trash
from jobs.catalog.storages import default_storage, usable_storages
from jobs.catalog.uploads import store as uploads_store
from jobs.errors import Forbidden
from jobs.history import wipe
from jobs.history.wipe import preview_wipe
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    NotificationTarget,
    QueuedJob,
    RestoreJob,
    Storage,
    Upload,
    UsageSample,
)
from jobs.models.storage import CopyState
from jobs.roles import Role, set_role
from jobs.secrets import encrypt
from jobs.services import NotFound, ServiceError, enqueue_backup, find_storage
from schedules.models import Schedule
from tests.at_once import at_once
from tests.catalog.conftest import FinishedBackup, keys

KINDS: list[Any] = [Database, Schedule, BackupJob, BackupCopy, RestoreJob, MigrationJob, QueuedJob, Upload,
                    UsageSample, NotificationTarget]  # fmt: skip


@pytest.fixture
def own(user: User, tmp_path: Path) -> Storage:
    return Storage.objects.create(user=user, name="mine", kind="folder", folder=str(tmp_path / "mine"))


@pytest.fixture
def everything(user: User, database: Database, own: Storage, finished_backup: FinishedBackup) -> BackupJob:
    """One of each; the backup in the account's own storage, another one in the instance's."""
    backup = finished_backup(own, pinned=True)
    finished_backup()
    Schedule.objects.create(user=user, database=database, name="nightly", cron_expression="0 2 * * *")
    RestoreJob.objects.create(user=user, database=database, database_name="shop", status="completed")
    MigrationJob.objects.create(user=user, source_sealed_url=encrypt("postgresql://a:b@c/d"), status="failed")
    QueuedJob.objects.create(user=user, queue="backup", status="completed")
    Upload.objects.create(
        user=user, name="a.dump", storage=own, storage_key="uploads/a.dump", state="good", size=3
    )
    UsageSample.objects.create(
        user=user, day=timezone.now().date(), storage=own, database_name="shop", bytes=1, copies=1
    )
    NotificationTarget.objects.create(user=user, name="ops")
    trash.set_pinned(backup, True, by=user)
    return backup


def counts() -> list[int]:
    return [kind._default_manager.count() for kind in KINDS]


@pytest.mark.usefixtures("everything")
def test_everything_goes_but_the_account_and_one_line(user: User, own: Storage) -> None:
    assert len(keys(own)) == 3
    assert len(keys(default_storage())) == 3

    found = wipe.wipe_user(user)
    uploads_store.purge_expired()
    wipe.delete_wiped_storages()

    assert (found.databases, found.schedules, found.backups, found.copies) == (1, 1, 2, 2)
    assert counts() == [0] * len(KINDS)
    assert keys(own) == keys(default_storage()) == []
    assert list(Storage.objects.filter(user=user)) == []
    assert User.objects.filter(pk=user.pk).exists()
    event = ActivityEvent.objects.get()
    assert (event.action, event.user, event.detail["backups"]) == ("wipe", user, 2)


@pytest.mark.usefixtures("everything")
def test_what_is_somebody_elses_stays(user: User, other_user: User, own: Storage) -> None:
    theirs = Database.objects.create(user=other_user, name="shop", sealed_url=encrypt("postgresql://a@b/c"))
    enqueue_backup(theirs, {}, by=other_user)
    backup = BackupJob.objects.create(user=other_user, database_name="shop", status="failed")
    BackupCopy.objects.create(backup=backup, storage=own, state="good", storage_key="theirs", size=1)
    assert preview_wipe(user).kept_storages == ["mine"]

    wipe.wipe_user(user)
    uploads_store.purge_expired()

    assert Storage.objects.get(id=own.id).wiped_at is None
    assert list(Database.objects.all()) == [theirs]
    assert QueuedJob.objects.get().user == other_user
    assert BackupCopy.objects.get().backup == backup


def test_a_job_that_waits_is_in_the_way_until_it_is_cancelled(user: User, database: Database) -> None:
    enqueue_backup(database, {}, by=user)
    with pytest.raises(ServiceError, match="Cancel them first"):
        wipe.wipe_user(user)
    assert Database.objects.exists()
    assert wipe.cancel_user_jobs(user) == 1
    wipe.wipe_user(user)
    assert not Database.objects.exists()
    assert not QueuedJob.objects.exists()


def test_a_restore_of_somebody_else_from_its_backup_is_in_the_way(
    user: User, superuser: User, finished_backup: FinishedBackup
) -> None:
    backup = finished_backup()
    QueuedJob.objects.create(user=superuser, queue="restore", payload={"backup_id": str(backup.id)})
    with pytest.raises(ServiceError, match="Another user is restoring"):
        wipe.wipe_user(user)
    backup.refresh_from_db()
    assert backup.trashed_at is None


def test_a_viewer_wipes_nothing(user: User, database: Database) -> None:
    set_role(user, Role.OPERATOR)
    with pytest.raises(Forbidden):
        wipe.wipe_user(user)
    assert Database.objects.exists()


def test_a_storage_that_refuses_stays_hidden_until_its_last_object_is_gone(
    user: User, database: Database, own: Storage, finished_backup: FinishedBackup
) -> None:
    backup = finished_backup(own)
    place = Path(own.folder)
    place.chmod(0o700)
    moved = place.rename(place.with_name("elsewhere"))
    place.write_text("a file where the folder was")

    wipe.wipe_user(user)

    row = Storage.objects.get(id=own.id)
    assert row.wiped_at is not None
    assert row.name != "mine"
    assert row not in usable_storages(user)
    copy = wipe.remaining_copies(user).get()
    assert copy.error
    with pytest.raises(ServiceError):
        trash.undelete(backup, by=user)

    place.unlink()
    moved.rename(place)
    BackupCopy.objects.update(next_attempt_at=Now())
    trash.delete_expired()
    deletion.delete_due()
    assert wipe.delete_wiped_storages() == 1
    assert not BackupJob.objects.exists()
    assert list(place.rglob("*.dump*")) == []


def test_nothing_new_is_written_to_a_wiped_storage(user: User, database: Database, own: Storage) -> None:
    Storage.objects.filter(id=own.id).update(wiped_at=Now())
    with pytest.raises(NotFound):
        find_storage(database, "mine")
    with pytest.raises(NotFound):
        enqueue_backup(database, {}, by=user, storage=own)


def test_a_locked_copy_waits_for_its_lock(user: User, own: Storage, finished_backup: FinishedBackup) -> None:
    finished_backup(own)
    BackupCopy.objects.update(locked_until=timezone.now() + timedelta(days=30))
    assert preview_wipe(user).locked == 1

    wipe.wipe_user(user)
    trash.delete_expired()
    assert len(keys(own)) == 3
    assert wipe.remaining_copies(user).count() == 1

    BackupCopy.objects.update(locked_until=timezone.now() - timedelta(seconds=1))
    trash.delete_expired()
    assert keys(own) == []
    assert wipe.delete_wiped_storages() == 1


def test_a_kept_database_is_told_of_before_and_after(user: User, database: Database) -> None:
    RestoreJob.objects.create(
        user=user, database=database, database_name="shop", status="completed", kept_name="shop_before"
    )
    (behind,) = preview_wipe(user).leftovers
    assert str(behind).startswith("shop_before at db.example.com")
    wipe.wipe_user(user)
    assert ActivityEvent.objects.get().detail["left behind"] == [str(behind)]


def test_wiping_twice_does_no_harm(user: User, everything: BackupJob) -> None:
    wipe.wipe_user(user)
    assert wipe.wipe_user(user).databases == 0


def test_what_was_left_behind_the_first_time_is_known_after_a_second(user: User, database: Database) -> None:
    for kept in ("shop_before", "shop_earlier"):
        RestoreJob.objects.create(user=user, database_name="shop", status="completed", kept_name=kept)
        for _ in range(2):
            wipe.wipe_user(user)
    detail = ActivityEvent.objects.get().detail
    assert detail["left behind"] == ["shop_before at its server", "shop_earlier at its server"]


def test_a_storage_that_something_names_by_now_stays(own: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    Storage.objects.filter(pk=own.pk).update(wiped_at=Now())

    def named_by_now(_: Storage) -> None:
        raise IntegrityError

    with monkeypatch.context() as patched:
        patched.setattr(Storage, "delete", named_by_now)
        assert wipe.delete_wiped_storages() == 0
    assert wipe.delete_wiped_storages() == 1


def test_what_was_queued_meanwhile_is_in_the_way(
    transactional_db: None, user: User, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The job of a request that saw the database last: a worker may hold it already."""
    real = wipe._wipe_backups

    def late(owner: User) -> None:
        at_once(1, lambda: enqueue_backup(database, {}, by=owner))
        real(owner)

    monkeypatch.setattr(wipe, "_wipe_backups", late)
    with pytest.raises(ServiceError, match="Cancel them first"):
        wipe.wipe_user(user)
    assert QueuedJob.objects.get().status == "pending"
    assert Database.objects.filter(pk=database.pk).exists()


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("everything")
def test_a_failure_after_the_commit_loses_nothing(
    user: User, own: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any, **__: Any) -> int:
        raise RuntimeError("cut off")

    with monkeypatch.context() as patched:
        patched.setattr(deletion, "delete_marked", fail)
        with pytest.raises(RuntimeError):
            wipe.wipe_user(user)
    _gone_after_the_duties(user, own)


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("everything")
def test_a_process_killed_after_the_commit_loses_nothing(user: User, own: Storage) -> None:
    connection.close()
    child = os.fork()
    if not child:
        deletion.delete_marked = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)  # type: ignore[assignment]
        wipe.wipe_user(user)
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    _gone_after_the_duties(user, own)


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("everything")
def test_a_failure_before_the_commit_changes_nothing(
    user: User, own: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise RuntimeError("cut off")

    before = counts()
    monkeypatch.setattr(wipe, "record_event", fail)
    with pytest.raises(RuntimeError):
        wipe.wipe_user(user)
    assert counts() == before
    assert len(keys(own)) == 3


def _gone_after_the_duties(user: User, own: Storage) -> None:
    assert not Database.objects.exists()
    assert len(keys(own)) == 3
    assert BackupCopy.objects.filter(state=CopyState.DELETING).count() == 2
    deletion.delete_due()
    uploads_store.purge_expired()
    wipe.delete_wiped_storages()
    assert counts() == [0] * len(KINDS)
    assert keys(own) == []
    assert not Storage.objects.filter(user=user).exists()
