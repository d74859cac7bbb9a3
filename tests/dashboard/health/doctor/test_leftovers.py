"""The doctor checks for failing deletions, missing copies and leftover temporary databases."""

from __future__ import annotations

import uuid
from datetime import timedelta
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.health.doctor import leftovers
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.report import SweepReport
from jobs.catalog.sweep.task import recheck_missing, sweep_storage
from jobs.catalog.trash import delete_permanently
from jobs.models import BackupCopy, BackupJob, RestoreJob, Storage, Upload
from jobs.runtime.finding import Finding, Level
from tests.jobs.catalog.sweep.conftest import copy_of, put

pytestmark = pytest.mark.django_db
HASH = "0" * 64


@pytest.fixture
def nas(user: User) -> Storage:
    return Storage.objects.create(user=user, name="old nas", kind="folder", folder="/mnt/gone")


def stuck(storage: Storage, attempts: int) -> None:
    assert storage.user is not None
    backup = BackupJob.objects.create(
        id=uuid.uuid4(), user=storage.user, database_name="shop", status="completed",
        storage_key="k", size=1, sha256=HASH,
    )  # fmt: skip
    BackupCopy.objects.create(
        backup=backup, storage=storage, storage_key=f"{backup.id}", state="deleting",
        attempts=attempts, error="the disk is on fire",
    )  # fmt: skip


def leftover_findings() -> list[Finding]:
    return list(leftovers.check_leftovers())


def test_doctor_reports_ok_for_a_deletion_that_has_failed_only_once(nas: Storage) -> None:
    stuck(nas, attempts=1)

    assert [(each.title, each.level) for each in leftover_findings()] == [("deletions", Level.OK)]


@pytest.mark.parametrize(
    ("attempts", "level"), [(6, Level.WARNING), (20, Level.FAILED)], ids=["an hour", "days"]
)
def test_doctor_reports_repeatedly_failing_deletions_and_suggests_abandoning_them(
    nas: Storage, attempts: int, level: Level
) -> None:
    stuck(nas, attempts)

    (found,) = leftover_findings()

    assert (found.title, found.level) == ("deletions in 'old nas'", level)
    assert f"1 copies and 0 uploads cannot be deleted after up to {attempts} attempts" in found.detail
    assert "the disk is on fire" in found.detail
    assert "storage abandon-deletions 'old nas'" in found.remedy


def test_doctor_reports_expired_uploads_that_have_not_been_deleted(nas: Storage, user: User) -> None:
    late = Now() - timedelta(hours=1)
    Upload.objects.create(
        user=user, name="x", storage=nas, storage_key="u", state="deleting", keep_until=late
    )

    assert "1 uploads" in leftover_findings()[0].detail


@pytest.fixture
def missing(nas: Storage, tmp_path: Path) -> BackupCopy:
    """Return a copy whose file a scan has found missing. The file was moved to `tmp_path / "moved"`."""
    nas.folder = str(tmp_path / "nas")
    nas.save()
    copy = copy_of(put(nas))
    Path(nas.folder, copy.storage_key).rename(tmp_path / "moved")
    sweep_storage(nas)
    return copy


def test_a_missing_copy_is_reported_after_every_scan(nas: Storage, missing: BackupCopy) -> None:
    report = sweep_storage(nas)

    assert leftover_findings()[-1].title == "copies in 'old nas'"
    assert [each["backup"] for each in report.lost.first] == [str(missing.backup_id)]


def test_doctor_stops_reporting_a_missing_copy_once_its_file_is_back(
    nas: Storage, missing: BackupCopy, tmp_path: Path
) -> None:
    (tmp_path / "moved").rename(Path(nas.folder, missing.storage_key))
    recheck_missing(nas, store_for(nas), SweepReport())

    assert [found.title for found in leftover_findings()] == ["deletions"]


def test_doctor_stops_reporting_a_missing_copy_once_its_backup_is_deleted(
    missing: BackupCopy, user: User
) -> None:
    assert delete_permanently(missing.backup, by=user)

    assert [found.title for found in leftover_findings()] == ["deletions"]


def test_doctor_fails_when_a_backup_copy_is_missing(missing: BackupCopy) -> None:
    found = leftover_findings()[-1]

    assert (found.title, found.level) == ("copies in 'old nas'", Level.FAILED)
    assert "1 missing copy" in found.detail
    assert "mount or restore" in found.remedy


def test_doctor_warns_of_a_temporary_database_left_by_a_failed_restore(user: User) -> None:
    RestoreJob.objects.create(
        id=uuid.uuid4(), user=user, database_name="shop", status="failed", temporary_name="shop_pgbr_1",
        completed_at=Now() - timedelta(hours=2),
    )  # fmt: skip

    found = leftover_findings()[-1]

    assert (found.title, found.level) == ("temporary database 'shop_pgbr_1'", Level.WARNING)
    assert "manually" in found.remedy
