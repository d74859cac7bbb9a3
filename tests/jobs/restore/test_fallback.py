"""A restore falls back from an unreachable or corrupt copy to another, if it has not written anything yet."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from django.db.models.functions import Now

from jobs.catalog.artifact import BackupFileCorrupt, backup_files, read_globals
from jobs.catalog.copier.task import copy_due
from jobs.models import BackupCopy, BackupJob, RestoreJob, Storage
from jobs.restore.check import read_contents
from pgbr.storage.object_names import key_with_prefix
from tests import sample, servers
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.restore.conftest import Restores, completed

STREAMED: dict[str, object] = {"jobs": 1}
STAGED: dict[str, object] = {"jobs": 2}


@pytest.fixture
def other(backups: Backups) -> Storage:
    folder = str(backups.root / "other")
    return Storage.objects.create(user=backups.user, name="other", kind="folder", folder=folder)


@pytest.fixture
def backup(backups: Backups, shop: Source, other: Storage) -> BackupJob:
    """With two copies; the first is the one that is read."""
    row = backups.take(shop.url, {"compress": "none"})
    key = key_with_prefix(row.storage_key or "", other.prefix)
    BackupCopy.objects.create(
        backup=row, storage=other, storage_key=key, is_first=False, next_attempt_at=Now()
    )
    assert copy_due() == 1
    return row


def first(backup: BackupJob) -> BackupCopy:
    return backup.copies.select_related("storage").get(is_first=True)


def path_of(copy: BackupCopy) -> Path:
    path = Path(copy.storage.folder, copy.storage_key)
    path.chmod(0o600)
    return path


def change_the_head(path: Path) -> None:
    path.write_bytes(b"?" + path.read_bytes()[1:])


def change_a_row(path: Path) -> None:
    content = path.read_bytes()
    assert content.count(b"\x0049\n") == 1
    path.write_bytes(content.replace(b"\x0049\n", b"\x0048\n"))


def restore(restores: Restores, backup: BackupJob, flags: dict[str, object]) -> RestoreJob:
    name = restores.name()
    return restores.take(restores.at(servers.get(17), name), backup, "new", name, flags)


def assert_restored(row: RestoreJob, shop: Source) -> None:
    completed(row)
    assert sample.rows(servers.get(17), row.target_name) == sample.rows(shop.server, shop.name)


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: os.truncate(path, 100), change_the_head])
def test_restore_falls_back_from_an_unreadable_backup_copy_with_a_warning(
    restores: Restores, backup: BackupJob, shop: Source, damage: Callable[[Path], None]
) -> None:
    damage(path_of(first(backup)))
    assert read_contents(backup, by=backup.user).format == "custom"
    backup.copies.update(state="good")  # The restore must find the damage itself.
    row = restore(restores, backup, STREAMED)
    assert_restored(row, shop)
    assert any("'local folder'" in warning and "cannot be read" in warning for warning in row.warnings)


def test_staged_restore_falls_back_to_another_copy_after_a_checksum_mismatch(
    restores: Restores, backup: BackupJob, shop: Source
) -> None:
    change_a_row(path_of(first(backup)))
    row = restore(restores, backup, STAGED)
    assert_restored(row, shop)
    assert any("checksum mismatch" in warning for warning in row.warnings)
    assert first(backup).state == "failed"


def test_copy_found_corrupt_in_a_streamed_restore_is_skipped_next_time_and_repaired(
    restores: Restores, backup: BackupJob, shop: Source
) -> None:
    change_a_row(path_of(first(backup)))
    failed = restore(restores, backup, STREAMED)
    assert failed.status == "failed"
    assert "checksum mismatch" in (failed.error or "")
    assert first(backup).state == "failed"
    assert_restored(restore(restores, backup, STREAMED), shop)
    BackupCopy.objects.filter(backup=backup).update(next_attempt_at=Now())
    assert copy_due() == 1  # copied again from the intact copy
    assert first(backup).state == "good"


def test_globals_are_read_from_another_copy_when_the_first_is_corrupt(backup: BackupJob) -> None:
    stored = backup_files(backup)
    whole = stored[0].globals_sql()
    path = path_of(first(backup))
    path.with_name(f"{path.name}.globals.sql").write_text("-- others")
    with pytest.raises(BackupFileCorrupt, match="roles cannot be created"):
        stored[0].globals_sql()
    assert read_globals(stored) == whole


def test_restore_fails_with_an_explanation_when_no_backup_copy_is_readable(
    restores: Restores, backup: BackupJob
) -> None:
    for copy in backup.copies.select_related("storage"):
        path_of(copy).unlink()
    row = restore(restores, backup, STREAMED)
    assert row.status == "failed"
    assert f"No copy of the backup {backup.id} can be read" in (row.error or "")
