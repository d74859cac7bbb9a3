"""A marker file tells a local storage's directory from another disk at the same path."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import OperationalError
from django.db.models.functions import Now

from dashboard.health.detectors.storage_forecast import risk_problems
from dashboard.health.doctor import connectivity
from dashboard.health.doctor.run import check_problems
from dashboard.health.problems import Scope
from dashboard.monitoring.metrics import render_metrics
from dashboard.resources.storages import STORAGES
from jobs.catalog import deletion, directories
from jobs.catalog.download import probe_storage
from jobs.catalog.importing.importer import import_backups
from jobs.catalog.storages import default_storage, store_for
from jobs.catalog.sweep.task import sweep_due, sweep_storage
from jobs.catalog.verify import verify_copy
from jobs.errors import InvalidValue
from jobs.models import BackupCopy, Storage, WorkerProcess
from jobs.worker.registry import host_facts
from pgbr.storage.base import ObjectMissing, StoreError
from tests.jobs.backup.conftest import Backups, MakeSource, backups, make_source, tool_folders
from tests.jobs.catalog.conftest import CONTENT, FinishedBackup, _own_folder, database, finished_backup
from tests.stored_files import files_in

__all__ = ["_own_folder", "backups", "database", "finished_backup", "make_source", "tool_folders"]

pytestmark = pytest.mark.django_db
MARKER = ".pgbr-id"
REFUSAL = "Mount (its|the same) disk"


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    return tmp_path / "nas"


@pytest.fixture
def nas(superuser: User, disk: Path) -> Storage:
    return Storage.objects.create(user=superuser, name="nas", kind="folder", folder=str(disk))


@contextmanager
def other_disk(disk: Path, *names: str) -> Iterator[None]:
    """Put a second directory, with files of these names, at the path. It is kept for the next call."""
    first, second = disk.with_name("first disk"), disk.with_name("second disk")
    second.mkdir(exist_ok=True)
    for name in names:
        (second / name).write_text("unrelated")
    disk.rename(first)
    second.rename(disk)
    yield
    disk.rename(second)
    first.rename(disk)


def write(storage: Storage) -> None:
    store = store_for(Storage.objects.get(pk=storage.pk), to_write=True)
    store.prepare()
    store.put_bytes("new", b"x", overwrite=True)


def remove_marker(storage: Storage) -> None:
    Path(storage.folder, MARKER).unlink(missing_ok=True)
    Storage.objects.update(marker="")
    storage.refresh_from_db()


def mount_errors() -> str:
    current = [each for each in check_problems() if not each.title.startswith("last test")]
    return " ".join(
        each.detail for each in (*connectivity.check_storages(), *current) if "Mount" in each.detail
    )


def record_worker_heartbeat(host: str) -> None:
    columns = {"host": host, "pid": 1, "role": "upkeep", "heartbeat_at": Now(), "facts": host_facts()}
    WorkerProcess.objects.update_or_create(name=host, defaults=columns)


def test_a_backup_to_another_disk_fails_until_the_disk_is_accepted(
    backups: Backups, make_source: MakeSource, disk: Path
) -> None:
    nas = Storage.objects.create(user=backups.user, name="nas", kind="folder", folder=str(disk))
    shop = backups.register(make_source(17, "CREATE TABLE t AS SELECT 1 AS n").url)
    assert backups.of(shop, {}, nas).status == "completed"
    with other_disk(disk, "notes.txt"):
        refused = backups.of(shop, {}, nas)
        assert (refused.status, os.listdir(disk)) == ("failed", ["notes.txt"])
        assert str(refused.error).endswith(f"`touch {disk}/.pgbr`")
        (disk / ".pgbr").touch()
        assert (disk / str(backups.of(shop, {}, nas).storage_key)).exists()
    assert "has a different marker file" in str(backups.of(shop, {}, nas).error)


@pytest.mark.parametrize("upgraded", [False, True], ids=["marked", "not yet marked"])
@pytest.mark.parametrize("names", [(), ("notes.txt",)], ids=["empty mount point", "other files"])
def test_wrong_disk_at_storage_path_is_not_written_and_no_backup_is_marked_missing(
    nas: Storage, disk: Path, finished_backup: FinishedBackup, names: tuple[str, ...], upgraded: bool
) -> None:
    unwanted, kept = (finished_backup(nas).copies.get() for _ in range(2))
    deletion.mark_copies(BackupCopy.objects.filter(pk=unwanted.pk))
    if upgraded:
        remove_marker(nas)
    with other_disk(disk, *names):
        assert sweep_storage(nas).lost.count == 0
        assert deletion.delete_due() == 0
        assert "Mount" in verify_copy(kept).problem
        with pytest.raises(StoreError, match=REFUSAL) as raised:
            list(store_for(nas).read("pitr/shop/wal/segment"))
        assert not isinstance(raised.value, ObjectMissing)
        with pytest.raises(StoreError, match=REFUSAL):
            write(nas)
        assert str(disk) in mount_errors()
        assert "Mount" in probe_storage(nas, by=User.objects.get(pk=nas.user_id))["put"]
        assert tuple(os.listdir(disk)) == names
    assert BackupCopy.objects.get(pk=kept.pk).state == "good"
    BackupCopy.objects.filter(pk=unwanted.pk).update(next_attempt_at=Now())
    assert deletion.delete_due() == 1
    assert not (disk / unwanted.storage_key).exists()
    assert ((disk / MARKER).exists(), mount_errors()) == (True, "")


def test_outdated_copy_of_unmarked_storage_directory_is_readable_but_refuses_writes(
    nas: Storage, disk: Path, finished_backup: FinishedBackup
) -> None:

    key = str(finished_backup(nas).storage_key)
    second = shutil.copytree(disk, disk.with_name("second disk"), ignore=shutil.ignore_patterns(MARKER))
    (second / ".pgbr").touch()
    os.utime(second / ".pgbr", (0, 0))  # Earlier releases left this file in place.
    finished_backup(nas)
    remove_marker(nas)
    with other_disk(disk):
        assert b"".join(store_for(nas).read(key)) == CONTENT
        with pytest.raises(StoreError, match="lacks the storage's newest file"):
            write(nas)
    write(nas)


def test_first_worker_marks_a_new_storage_and_a_worker_with_another_disk_is_refused(
    nas: Storage, disk: Path
) -> None:
    first, second, third = (store_for(Storage.objects.get(pk=nas.pk), to_write=True) for _ in range(3))
    first.prepare()
    with other_disk(disk), pytest.raises(StoreError, match=REFUSAL):
        second.prepare()
    third.prepare()


def test_a_disk_that_is_unmounted_during_a_job_is_not_written(nas: Storage, disk: Path) -> None:
    store = store_for(nas, to_write=True)
    store.prepare()
    with other_disk(disk), pytest.raises(StoreError, match=REFUSAL):
        store.put_bytes("shop/manifest.json", b"{}")


def test_storage_scan_reports_a_file_deleted_from_the_marked_directory_as_missing(
    nas: Storage, disk: Path, finished_backup: FinishedBackup
) -> None:
    finished_backup(nas)
    shutil.rmtree(disk / "shop")
    report = sweep_storage(nas)
    assert (report.lost.count, report.foreign.count, report.strays.count) == (1, 0, 0)
    write(nas)


def test_two_storages_share_one_marker_file_also_after_their_directory_is_replaced(
    nas: Storage, disk: Path
) -> None:
    twin = Storage.objects.create(name="twin", kind="folder", folder=str(disk))
    outer = Storage.objects.create(name="outer", kind="folder", folder=str(disk.parent))
    write(nas)
    marker = (disk / MARKER).read_bytes()
    write(twin)
    assert ((disk / MARKER).read_bytes(), (disk / MARKER).stat().st_mode & 0o777) == (marker, 0o644)
    assert [each.key for each in store_for(outer).list()] == ["nas/new"]
    shutil.rmtree(disk)
    disk.mkdir()
    (disk / ".pgbr").touch()
    write(nas)
    write(twin)
    assert sorted(os.listdir(disk)) == [MARKER, "new"]


def test_restored_catalog_accepts_a_marked_directory_whose_backups_were_deleted(
    nas: Storage, disk: Path, finished_backup: FinishedBackup
) -> None:
    finished_backup(nas)
    shutil.rmtree(disk / "shop")  # Retention deleted them after the metadata was backed up.
    Storage.objects.update(marker="")
    write(nas)


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("")], ids=["deleted", "empty"])
def test_touching_the_file_named_in_the_error_repairs_a_missing_or_empty_disk_marker(
    nas: Storage, disk: Path, damage: Callable[[Path], Any]
) -> None:
    write(nas)
    damage(disk / MARKER)
    with pytest.raises(StoreError, match="has no valid marker file"):
        write(nas)
    (disk / ".pgbr").touch()
    write(nas)


def test_a_read_only_directory_is_read_and_scanned_without_a_marker(
    nas: Storage, finished_backup: FinishedBackup, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_only(*_: object, **__: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    key = str(finished_backup(nas).storage_key)
    remove_marker(nas)
    monkeypatch.setattr(os, "write", read_only)
    assert b"".join(store_for(nas).read(key)) == CONTENT
    assert (sweep_storage(nas).error, len(files_in(nas.folder))) == (None, 3)


def test_default_storage_without_backups_is_writable_after_its_directory_is_deleted() -> None:
    write(default_storage())
    shutil.rmtree(default_storage().folder)
    write(default_storage())


def test_storage_path_can_change_to_the_moved_directory_but_not_to_an_outdated_copy(
    nas: Storage, disk: Path, finished_backup: FinishedBackup, superuser: User
) -> None:
    finished_backup(nas)
    outdated = shutil.copytree(disk, disk.with_name("outdated"))
    key = str(finished_backup(nas).storage_key)
    with pytest.raises(InvalidValue, match="move the files there"):
        STORAGES.update(nas, {"directory": str(outdated)}, by=superuser)
    moved = disk.rename(disk.with_name("moved"))
    row = STORAGES.update(nas, {"directory": str(moved)}, by=superuser)
    write(row)
    assert (b"".join(store_for(row).read(key)), (moved / "new").exists()) == (CONTENT, True)


def test_a_copied_directory_is_imported_with_its_marker(
    backups: Backups, make_source: MakeSource, nas: Storage, disk: Path, superuser: User
) -> None:
    lost = backups.take(make_source(17, "CREATE TABLE t AS SELECT 1 AS n").url, {})
    write(nas)
    shutil.copytree(default_storage().folder, disk, dirs_exist_ok=True)
    lost.delete()
    assert len(import_backups(nas, superuser, by=superuser).backups) == 1
    write(nas)


def test_a_worker_with_another_disk_is_reported_on_every_host(
    nas: Storage, disk: Path, finished_backup: FinishedBackup, superuser: User
) -> None:
    finished_backup(nas, started_at=Now(), completed_at=Now())
    with other_disk(disk, "notes.txt"):
        record_worker_heartbeat("beta")
    assert "no valid marker file" in mount_errors()
    assert "no valid marker file" in probe_storage(nas, by=superuser)["put"]
    assert "is not available to a worker" in [each.kind.one for each in risk_problems(Scope(superuser))]
    assert b'pgbr_storage_directory_wrong{owner="root",storage="nas"} 1.0' in render_metrics()
    record_worker_heartbeat("beta")
    assert (mount_errors(), probe_storage(nas, by=superuser)["put"]) == ("", None)


def test_storage_scan_is_left_to_the_worker_that_has_the_right_disk_mounted(
    nas: Storage, disk: Path, finished_backup: FinishedBackup
) -> None:
    finished_backup(nas)
    record_worker_heartbeat("alpha")
    with other_disk(disk):
        sweep_due()
        assert Storage.objects.get(pk=nas.pk).swept_at is None
        WorkerProcess.objects.all().delete()
        sweep_due()
    assert "Mount its disk" in str(Storage.objects.get(pk=nas.pk).swept)


def test_preparing_a_storage_with_a_valid_marker_file_runs_no_sql_query(
    nas: Storage, django_assert_num_queries: Any
) -> None:
    write(nas)
    nas.refresh_from_db()
    with django_assert_num_queries(0):
        store_for(nas, to_write=True).prepare()


@pytest.mark.django_db(transaction=True)
def test_first_backup_waits_out_a_metadata_outage_while_it_records_the_marker(
    backups: Backups, make_source: MakeSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    mark, outages = directories._mark, [OperationalError("the connection is closed")]

    def interrupted(*arguments: Any) -> str:
        if outages:
            raise outages.pop()
        return mark(*arguments)

    monkeypatch.setattr(directories, "_mark", interrupted)
    backup = backups.take(make_source(17).url, {})
    assert (backup.status, backup.error, outages) == ("completed", None, [])
    assert backup.copies.get().storage.marker
