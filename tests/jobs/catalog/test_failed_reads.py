"""A copy stops counting as soon as any read finds its file missing or changed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from jobs.catalog.backup_queries import good_backups
from jobs.catalog.copier.transfer import UnusableSource, source_copies
from jobs.catalog.download import download_any_copy
from jobs.catalog.sweep.recheck import recheck_due
from jobs.catalog.verify import verify_copy
from jobs.drill.enqueue import enqueue_drill
from jobs.errors import ServiceError
from jobs.models import BackupJob, Storage
from jobs.restore.check import open_for_check
from pgbr.storage.base import StoreError, never_stop
from tests.dashboard.pages.conftest import browser
from tests.jobs.backup.conftest import Source, make_source, shop
from tests.jobs.restore.conftest import Restores, backups, folder, restores, tool_folders

__all__ = ["backups", "folder", "make_source", "restores", "shop", "tool_folders"]
pytestmark = pytest.mark.slow

READS: dict[str, Callable[[Restores, BackupJob], object]] = {
    "page": lambda _, row: browser(row.user).get(f"/api/backups/{row.pk}/download"),
    "command": lambda _, row: download_any_copy(row, print, lambda *_: None, by=row.user),
    "check": lambda _, row: open_for_check(row, row.user, never_stop),
    "drill": lambda jobs, row: jobs.finish(enqueue_drill(row, by=row.user)),
    "copy": lambda _, row: list(source_copies(row)[0].read(stop=never_stop)),
    "verify": lambda _, row: verify_copy(row.copies.get()),
}


@pytest.fixture
def backup(restores: Restores, shop: Source, folder: Storage) -> BackupJob:
    return restores.backups.of(restores.backups.register(shop.url), {}, folder)


def file_of(backup: BackupJob) -> Path:
    copy = backup.copies.get()
    return Path(copy.storage.folder) / copy.storage_key


def is_good_after(read: str, restores: Restores, backup: BackupJob) -> bool:
    with suppress(StoreError, ServiceError, UnusableSource):
        READS[read](restores, backup)
    return good_backups(BackupJob.objects.all()).exists()


@pytest.mark.parametrize("read", READS)
def test_a_missing_file_stops_counting_until_it_is_back(
    restores: Restores, backup: BackupJob, tmp_path: Path, read: str
) -> None:
    moved = file_of(backup).rename(tmp_path / "moved")
    assert not is_good_after(read, restores, backup)

    moved.rename(file_of(backup))
    recheck_due()
    assert good_backups(BackupJob.objects.all()).exists()


@pytest.mark.parametrize("read", ["page", "command", "check", "drill"])
def test_a_truncated_file_stops_counting(restores: Restores, backup: BackupJob, read: str) -> None:
    file_of(backup).chmod(0o600)
    file_of(backup).write_bytes(b"PGDMP")
    assert not is_good_after(read, restores, backup)


def test_a_download_does_not_blame_a_directory_of_another_host(restores: Restores, backup: BackupJob) -> None:
    file_of(backup).unlink()
    Storage.objects.update(home="elsewhere:/var/lib/pgbr")
    assert is_good_after("page", restores, backup)
