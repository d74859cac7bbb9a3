"""A local storage whose disk is not mounted. Mounting the disk would hide files written there."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User
from pytest_django.fixtures import Settings

from dashboard.health.doctor import connectivity
from jobs.catalog.download import probe_storage
from jobs.catalog.storages import store_for
from jobs.models import Storage
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from tests.jobs.catalog.conftest import FinishedBackup, database, finished_backup

__all__ = ["database", "finished_backup"]


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    return tmp_path / "mnt" / "disk"


@pytest.mark.parametrize("left", [None, [], ["lost+found"]], ids=["no folder", "empty", "a new file system"])
def test_missing_or_empty_directory_of_a_storage_with_backups_is_refused_as_unmounted(
    disk: Path, left: list[str] | None
) -> None:
    for name in left or ():
        (disk / name).mkdir(parents=True)
    if left == []:
        disk.mkdir(parents=True)

    with pytest.raises(
        StoreError, match=r"Mount its disk\. If the backups are lost .* create the empty file .*\.pgbr"
    ):
        LocalStore(disk, holds_backups=True).prepare()

    assert disk.exists() == (left is not None)


def test_storage_directory_containing_a_dot_pgbr_or_other_file_counts_as_mounted(disk: Path) -> None:
    disk.mkdir(parents=True)
    (disk / ".pgbr").touch()
    LocalStore(disk, holds_backups=True).prepare()
    (disk / ".pgbr").rename(disk / "shop")
    LocalStore(disk, holds_backups=True).prepare()


@pytest.mark.django_db
def test_empty_storage_directory_is_refused_only_if_the_catalog_lists_backups_in_it(
    user: User, disk: Path, finished_backup: FinishedBackup, settings: Settings
) -> None:
    settings.BACKUP_FOLDER = disk.parent / "default"
    nas = Storage.objects.create(user=user, name="nas", kind="folder", folder=str(disk))
    store_for(nas, to_write=True).prepare()  # a new one
    backup = finished_backup(nas)
    shutil.rmtree(disk)
    disk.mkdir()

    with pytest.raises(StoreError, match="is empty"):
        store_for(nas, to_write=True).prepare()
    assert "is empty" in probe_storage(nas, by=user)["put"]
    found = {each.title: each.detail for each in connectivity.check_storages()}
    assert "is empty" in found["storage 'nas'"]
    backup.copies.update(state="failed", error="The object is gone from its storage")  # as a sweep does
    with pytest.raises(StoreError, match="is empty"):
        store_for(nas, to_write=True).prepare()
    (disk / ".pgbr").touch()
    store_for(nas, to_write=True).prepare()


def test_error_for_a_read_only_disk_says_it_is_mounted_read_only(
    disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk.mkdir(parents=True)
    monkeypatch.setattr(os, "access", lambda *_, **__: False)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))

    with pytest.raises(StoreError, match="is mounted read-only"):
        LocalStore(disk).prepare()
