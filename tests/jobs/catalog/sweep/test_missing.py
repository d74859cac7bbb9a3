from __future__ import annotations

import shutil
from datetime import timedelta
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db.models import F
from django.db.models.functions import Now
from pytest_django.fixtures import Settings

from dashboard.health.detectors.storages import storage_problems
from jobs.catalog.download import probe_storage
from jobs.catalog.storages import default_storage
from jobs.catalog.sweep.task import last_sweep_error, request_sweep, sweep_due, sweep_storage
from jobs.models import BackupCopy, BackupJob, Storage
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from pgbr.storage.s3.store import S3Store
from tests import s3server
from tests.alerts import alerts_of
from tests.jobs.catalog.sweep.conftest import CONTENT, copy_of, put

pytestmark = pytest.mark.django_db


def state(copy: BackupCopy) -> tuple[str, bool]:
    copy.refresh_from_db()
    return copy.state, bool(copy.error)


def test_storage_scan_marks_a_copy_failed_until_its_missing_file_returns(nas: Storage) -> None:
    whole, lost = copy_of(put(nas)), copy_of(put(nas))
    path = Path(nas.folder) / lost.storage_key
    path.rename(path.with_suffix(".away"))
    Storage.objects.update(swept_at=Now())
    swept = sweep_storage(nas)
    assert [each["backup"] for each in swept.lost.first] == [str(lost.backup_id)]
    assert (state(whole), state(lost)) == (("good", False), ("failed", True))
    path.with_suffix(".away").rename(path)
    assert sweep_due() == 0, "the storage was swept just now"
    assert state(lost) == ("good", False)


def test_a_copy_marked_missing_by_an_earlier_version_is_found_again(nas: Storage) -> None:
    copy = copy_of(put(nas))
    copy.backup.copies.update(state="failed", error="The object is gone from its storage")
    assert sweep_storage(nas).back.count == 1
    assert state(copy) == ("good", False)


def test_storage_scan_marks_a_truncated_copy_failed(nas: Storage) -> None:
    copy = copy_of(put(nas))
    (Path(nas.folder) / copy.storage_key).write_bytes(CONTENT[:-1])
    sweep_storage(nas)
    assert state(copy) == ("failed", True)
    assert f"{len(CONTENT) - 1} bytes, but" in str(copy.error)


def test_scan_of_an_unmounted_storage_marks_no_copies_missing(nas: Storage) -> None:
    copy = copy_of(put(nas))
    shutil.move(nas.folder, f"{nas.folder}-unmounted")
    swept = sweep_storage(nas)
    assert "does not exist" in str(swept.error)
    assert (state(copy), swept.lost.count) == (("good", False), 0)


def test_storage_scan_checks_each_copy_individually_if_listing_is_denied(
    s3_storage: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole, lost = copy_of(put(s3_storage)), copy_of(put(s3_storage))
    s3server.shared().client().delete_object(Bucket=s3_storage.bucket, Key=lost.storage_key)
    monkeypatch.setattr(S3Store, "list", refuse)
    swept = sweep_storage(s3_storage)
    assert "cannot be listed" in str(swept.error)
    assert (state(whole), state(lost)) == (("good", False), ("failed", True))


def test_only_a_passed_storage_test_clears_the_error_of_a_scan(
    nas: Storage, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LocalStore, "delete", refuse)
    with monkeypatch.context() as denied:
        denied.setattr(LocalStore, "list", lambda *_: map(refuse, [None]))
        sweep_storage(nas)
        assert probe_storage(nas, by=user)["list"]
    assert len(alerts_of(storage_problems)) == 1
    nas.refresh_from_db()
    assert "cannot be listed" in last_sweep_error(nas)
    probe_storage(nas, by=user)
    assert alerts_of(storage_problems) == []


def refuse(*_: object) -> None:
    raise StoreError("Access denied.")


def test_each_storage_is_scanned_once_a_day_or_on_request(nas: Storage) -> None:
    assert sweep_due() >= 1
    assert sweep_due() == 0
    Storage.objects.update(swept_at=F("swept_at") - timedelta(days=1))
    assert sweep_due() >= 1
    request_sweep(nas)
    assert sweep_due() == 1


def test_failed_storage_scan_is_retried_after_an_hour(nas: Storage) -> None:
    Storage.objects.update(swept_at=Now())
    Path(nas.folder).rmdir()
    sweep_storage(nas)
    assert sweep_due() == 0
    Storage.objects.update(swept_at=F("swept_at") - timedelta(hours=1))
    assert sweep_due() == 1


def test_missing_default_directory_is_a_scan_error_only_if_it_had_backups(
    user: User, settings: Settings, tmp_path: Path
) -> None:
    settings.BACKUP_FOLDER = tmp_path / "backups"
    storage = default_storage()
    assert sweep_storage(storage).error is None
    backup = BackupJob.objects.create(user=user, status="failed")
    BackupCopy.objects.create(backup=backup, storage=storage, state="good", storage_key="shop/one.dump")
    shutil.rmtree(settings.BACKUP_FOLDER)
    assert "does not exist" in str(sweep_storage(storage).error)
