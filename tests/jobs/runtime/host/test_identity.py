"""Hosts with separate PGBR_HOMEs never scan, delete or take over each other's local backups."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from pytest_django.fixtures import Settings

from dashboard.health.doctor import connectivity
from jobs.catalog import deletion
from jobs.catalog.copier.lease import claim_next_copy
from jobs.catalog.download import open_copy, require_good_copies
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage, require_reachable, stored_private_keys, sync_from_settings
from jobs.catalog.sweep.task import sweep_due
from jobs.models import BackupCopy, BackupJob, Storage, WorkerProcess
from jobs.runtime.finding import Level
from jobs.runtime.interface import HandBack, JobFailed
from pgbr.crypto import age
from pgbr.storage.base import StoreError
from tests.jobs.catalog.conftest import CONTENT, FinishedBackup

pytestmark = pytest.mark.django_db

SwitchHost = Callable[[str], None]


@pytest.fixture
def switch_host(settings: Settings, tmp_path: Path) -> SwitchHost:
    """Return a function that simulates moving to another host with the same backup directory path."""
    at = ["nowhere"]
    Storage.objects.all().delete()

    def go(name: str) -> None:
        if settings.BACKUP_FOLDER.exists():
            settings.BACKUP_FOLDER.rename(tmp_path / f"backups on {at[0]}")
        if (tmp_path / f"backups on {name}").exists():
            (tmp_path / f"backups on {name}").rename(settings.BACKUP_FOLDER)
        at[0], settings.HOME_NAME_FILE = name, tmp_path / name / "name"

    return go


def read(backup: BackupJob) -> bytes:
    copy = require_good_copies(backup)[0]
    return b"".join(open_copy(copy).read())


def test_a_new_state_directory_inherits_the_encryption_of_the_local_folder(
    switch_host: SwitchHost, superuser
) -> None:
    def warned() -> list[str]:
        return [one.title for one in connectivity.check_storages() if one.title.startswith("encryption")]

    key, folders = age.generate_key(), {}
    for name in ("earlier", "encrypted"):
        switch_host(name)
        folders[name] = default_storage()
    set_encryption(folders["encrypted"], [age.public_key(key)], [key], by=superuser)
    switch_host("new")
    new = default_storage()
    assert new not in folders.values()
    assert (new.seal_to, stored_private_keys(new)) == (age.public_key(key), [key])

    assert warned() == [f"encryption of {folders['earlier'].name!r}"]
    set_encryption(folders["earlier"], [], by=superuser)
    assert warned() == []


def test_hosts_with_the_same_backup_path_get_separate_local_storages(
    switch_host: SwitchHost, finished_backup: FinishedBackup
) -> None:
    backups = {}
    for name in ("alpha", "beta", "alpha", "beta"):
        switch_host(name)
        sync_from_settings()
        backups[name] = finished_backup()
    assert Storage.objects.filter(origin="built_in").count() == Storage.objects.count() == 2
    assert read(backups["beta"]) == CONTENT
    with pytest.raises(StoreError, match="not accessible from"):
        read(backups["alpha"])


def test_host_neither_marks_missing_nor_deletes_another_hosts_local_backups(
    switch_host: SwitchHost, finished_backup: FinishedBackup
) -> None:
    switch_host("alpha")
    kept, unwanted = finished_backup(), finished_backup()
    switch_host("beta")
    finished_backup()
    sweep_due()
    assert set(BackupCopy.objects.values_list("state", flat=True)) == {"good"}
    deletion.mark_copies(unwanted.copies.all())
    assert deletion.delete_due() == 0
    switch_host("alpha")
    assert deletion.delete_due() == 1
    assert read(kept) == CONTENT


def test_copy_of_a_local_backup_is_claimed_only_by_the_host_that_stores_it(
    switch_host: SwitchHost, finished_backup: FinishedBackup, s3_storage: Storage
) -> None:
    switch_host("alpha")
    backup = finished_backup()
    copy = BackupCopy.objects.create(
        backup=backup, storage=s3_storage, storage_key="k", is_first=False, next_attempt_at=backup.created_at
    )
    switch_host("beta")
    assert claim_next_copy() is None
    switch_host("alpha")
    lease = claim_next_copy()
    assert lease is not None
    assert lease.copy_id == copy.id


def test_backup_directory_shared_by_two_hosts_is_one_storage(
    switch_host: SwitchHost, finished_backup: FinishedBackup, settings: Settings, tmp_path: Path
) -> None:
    switch_host("alpha")
    backup = finished_backup()
    settings.HOME_NAME_FILE = tmp_path / "beta" / "name"
    assert default_storage() == backup.copies.get().storage
    assert read(backup) == CONTENT


def test_additional_host_with_a_default_bucket_gets_no_local_storage_of_its_own(
    switch_host: SwitchHost, settings: Settings
) -> None:
    settings.ENVIRONMENT_STORAGE = {
        "endpoint": "", "region": "", "bucket": "b", "prefix": "", "access_key_id": "k",
        "secret_access_key": "s", "force_path_style": False,
    }  # fmt: skip
    for name in ("alpha", "beta"):
        switch_host(name)
        sync_from_settings()
    assert sorted(Storage.objects.values_list("origin", flat=True)) == ["built_in", "environment"]


def test_job_needing_another_hosts_backup_is_requeued_or_fails_naming_that_host(
    switch_host: SwitchHost, finished_backup: FinishedBackup
) -> None:
    switch_host("alpha")
    storage = finished_backup().copies.get().storage
    require_reachable([storage])
    switch_host("beta")
    machine = storage.home.split()[0]
    with pytest.raises(JobFailed, match=f"on the host {machine}, where no worker is running"):
        require_reachable([storage])
    WorkerProcess.objects.create(name="w", host="h", pid=1, role="upkeep", facts={"home": storage.home})
    with pytest.raises(HandBack):
        require_reachable([storage])


def test_doctor_warns_of_another_hosts_local_storage_and_advises_a_bucket(
    switch_host: SwitchHost, finished_backup: FinishedBackup
) -> None:
    for name in ("alpha", "beta"):
        switch_host(name)
        finished_backup()
    found = {finding.title: finding for finding in connectivity.check_storages()}
    assert found["storage 'local folder'"].level is Level.WARNING
    assert "STORAGE_BUCKET" in found["storage 'local folder'"].remedy
    assert len(found) == 2


def test_empty_local_storage_of_another_pgbr_home_on_the_same_host_is_reachable(
    settings: Settings, tmp_path: Path
) -> None:
    """The web server and a worker may be configured with different homes."""
    Storage.objects.all().delete()
    settings.BACKUP_FOLDER, settings.HOME_NAME_FILE = tmp_path / "one" / "backups", tmp_path / "one" / "name"
    storage = default_storage()
    settings.HOME_NAME_FILE = tmp_path / "two" / "name"
    require_reachable([storage])
    (tmp_path / "one" / "name").unlink()
    with pytest.raises(JobFailed, match="where no worker is running"):
        require_reachable([storage])
