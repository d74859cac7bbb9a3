"""Base backups, WAL and manifests that one or both of a server's storages have lost."""

import os
import shutil
import uuid
from pathlib import Path

import pytest

from jobs.catalog.sweep.task import sweep_storage
from jobs.lost_storages import declare_lost
from jobs.models import BackupJob, Storage, WalFile, WalGap
from jobs.pitr.importing.importer import import_servers
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from tests import s3server
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.importing import RECIPIENT, lose_metadata
from tests.jobs.pitr.stored import put_base, put_wal, spans
from tests.jobs.pitr.test_second_storage import (
    contents,
    copy,
    copy_path,
    days,
    files,
    reach,
    segment,
    set_second,
    trouble,
)
from tests.jobs.pitr.test_second_storage import second as second
from tests.jobs.pitr.test_second_storage import server as server


def flip(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.chmod(0o600)
    path.write_bytes(content)


def truncate(path):
    path.chmod(0o600)
    os.truncate(path, 5)


def base_path(storage):
    return min(Path(storage.folder).glob("pitr/*/base/*.zst"))


def imported_spans(storage, superuser):
    lose_metadata()
    (found,) = import_servers(storage, by=superuser).servers
    return spans(found.server)


@pytest.fixture
def verify(server, call):
    copy()
    return lambda *more: call("verify", "--all", "--user", server.user.username, *more)


@pytest.fixture(params=["first", "second"])
def storage(request, verify):
    return Storage.objects.get(name=request.param)


def test_base_backup_that_verify_misses_is_copied_again(server, storage, verify):
    put_base(server, 3.5, timeline=2, parent=BackupJob.objects.get().base)
    copy()
    before = contents(storage)
    base_path(storage).unlink()
    for _ in range(2):
        said = verify()
        assert (said.code, "during verification" in said.out) == (1, False)
    assert reach(server) == ([] if storage.name == "second" else days(1.5, 4))
    copy()
    assert (contents(storage), reach(server), trouble(server), verify().code) == (before, days(1.5, 4), "", 0)


@pytest.mark.parametrize("fault", [Path.unlink, truncate])
def test_files_that_a_scan_misses_are_copied_again(server, storage, verify, fault):
    before = contents(storage)
    fault(base_path(storage))
    fault(copy_path(storage, segment(server, 2)))
    sweep_storage(storage)
    copy()
    if storage.name == "first":
        assert "has lost 1 WAL file" in trouble(server)
        assert verify().code == 0
    assert (contents(storage), trouble(server)) == (before, "")


def test_base_backup_is_copied_as_soon_as_both_disks_are_mounted(second, storage, tmp_path):
    path = base_path(second)
    path.unlink()
    sweep_storage(second)
    disk = Path(storage.folder).rename(tmp_path / "unmounted")
    Path(storage.folder).mkdir()
    copy()
    disk.rename(storage.folder)  # This fails unless the mount point is empty.
    copy()
    assert path.read_bytes() == b"a base backup"


def test_scan_has_a_base_manifest_written_again(second, verify, superuser):
    Path(f"{base_path(second)}.json").unlink()
    sweep_storage(second)
    copy()
    assert imported_spans(second, superuser) == [(1.5, 4)]


@pytest.mark.parametrize("fault", [Path.unlink, flip])
def test_verify_repairs_wal_from_the_other_storage(server, storage, verify, fault):
    before, path = contents(storage), copy_path(storage, segment(server, 2))
    fault(path)
    said = verify()
    assert (said.code, contents(storage), trouble(server)) == (0, before, "")
    assert f"repaired {path.relative_to(storage.folder)}" in said.out
    assert "repaired" not in verify().out


@pytest.mark.parametrize("fault", [Path.unlink, truncate])
def test_verify_repairs_what_an_import_needs(storage, verify, superuser, fault):
    for name, path in files(storage).items():
        if name.endswith((".json", ".history")):
            fault(path)
    assert verify().code == 0
    assert imported_spans(storage, superuser) == [(1.5, 4)]


def test_verify_repairs_a_valid_manifest_with_the_wrong_checksum(server, second, verify):
    file = segment(server, 2)
    path = Path(f"{copy_path(second, file)}.json")
    before = path.read_text()
    path.chmod(0o600)
    path.write_text(before.replace(file.sha256, "0" * 64))
    assert (verify().code, path.read_text()) == (0, before)


@pytest.mark.parametrize("fault", [Path.unlink, flip])
def test_wal_without_an_intact_copy_is_a_gap_until_one_is_back(server, second, verify, fault):
    paths = [copy_path(each, segment(server, 3)) for each in (server.storage, second)]
    content = paths[0].read_bytes()
    for path in paths:
        fault(path)
    for _ in range(2):
        assert (verify().code, spans(server), reach(server)) == (1, [(1.5, 3)], days(1.5, 3))
        sweep_storage(server.storage)
    assert WalGap.objects.count() == 1
    paths[1].write_bytes(content)
    assert (verify().code, spans(server), reach(server)) == (0, [(1.5, 4)], days(1.5, 4))
    assert paths[0].read_bytes() == content


def test_verify_of_a_base_backup_reads_its_wal_without_a_second_storage(server, call):
    assert all("wal" not in each for each in call("verify", "--all", "--json").objects)
    set_second(server, None)
    flip(copy_path(server.storage, segment(server, 3)))
    said = call("verify", str(BackupJob.objects.get().pk), "--json")
    base, wal = said.objects
    assert (said.code, base["ok"], wal["ok"], spans(server)) == (1, True, False, [(1.5, 3)])
    assert (wal.keys(), wal["backup"]) == (base.keys() | {"wal"}, base["backup"])


@pytest.mark.parametrize("finder", ["verify", "scan"])
def test_loss_of_the_last_storages_wal_ends_the_window(server, second, verify, superuser, finder):
    shutil.rmtree(server.storage.folder)
    declare_lost([server.storage], by=superuser)
    copy_path(second, segment(server, 3)).unlink()
    Path(f"{copy_path(second, segment(server, 2))}.json").unlink()
    verify() if finder == "verify" else sweep_storage(second)
    assert spans(server) == [(1.5, 3)]


def test_unmounted_disk_fails_and_loses_nothing(server, storage, verify, tmp_path):
    Path(storage.folder).rename(tmp_path / "unmounted")
    Path(storage.folder).mkdir()
    assert f"FAILED main WAL in {storage.name}" in verify().out
    assert (spans(server), reach(server), trouble(server)) == ([(1.5, 4)], days(1.5, 4), "")
    assert not any(Path(storage.folder).iterdir())


def test_outage_during_the_reading_fails_and_loses_nothing(server, verify, monkeypatch):
    read = LocalStore.read

    def time_out(self, key, *args, **kwargs):
        if "/wal/" in key and key.endswith(".zst"):
            raise StoreError("It timed out.", transient=True)
        return read(self, key, *args, **kwargs)

    monkeypatch.setattr(LocalStore, "read", time_out)
    assert (verify().code, spans(server), reach(server)) == (1, [(1.5, 4)], days(1.5, 4))


def test_wal_that_retention_deletes_meanwhile_is_not_written_again(server, verify, monkeypatch):
    file, read = segment(server, 3), LocalStore.read
    path = copy_path(server.storage, file)

    def expire(self, key, *args, **kwargs):
        if key.endswith("server.json"):
            path.unlink(missing_ok=True)
            WalFile.objects.filter(pk=file.pk).delete()
        return read(self, key, *args, **kwargs)

    monkeypatch.setattr(LocalStore, "read", expire)
    assert (verify().code, path.exists(), WalGap.objects.count()) == (0, False, 0)


def test_refused_repair_fails_and_does_not_hold_back_new_wal(server, second, verify, monkeypatch):
    path, put = copy_path(second, segment(server, 3)), LocalStore.put_bytes

    def refuse(self, key, *args, **kwargs):
        if key.endswith(path.name):
            raise StoreError("It is locked.")
        put(self, key, *args, **kwargs)

    monkeypatch.setattr(LocalStore, "put_bytes", refuse)
    flip(path)
    assert (verify().code, verify().code, spans(server), reach(server)) == (1, 1, [(1.5, 4)], days(1.5, 3))
    new = put_wal(server, 4, 5, 5, timeline=2)
    copy()
    assert copy_path(second, new).read_bytes() == copy_path(server.storage, new).read_bytes()
    assert "It is locked" in trouble(server)


def test_repair_writes_no_plaintext_to_an_encrypted_storage(server, storage, verify):
    path = copy_path(storage, segment(server, 3))
    path.unlink()
    Storage.objects.update(seal_to=RECIPIENT)
    assert verify().code == 1
    copy()
    assert (path.exists(), spans(server)) == (False, [(1.5, 4)])


def test_other_users_see_no_wal(verify, call, user):
    said = call("verify", "--all", "--user", user.username)
    assert (said.code, said.out) == (2, "")


def test_encrypted_wal_is_repaired_under_object_lock_without_its_key(server, s3_storage, call):
    s3, bucket = s3server.shared().client(), f"locked-{uuid.uuid4().hex}"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=lock)
    Storage.objects.filter(pk=s3_storage.pk).update(user=server.user, bucket=bucket)
    Storage.objects.filter(pk=server.storage_id).update(seal_to=RECIPIENT)
    server = set_second(server, Storage.objects.get(pk=s3_storage.pk))
    file = put_wal(server, 4, 5, 5, timeline=2)
    copy()
    key, content = file.copies.get().storage_key, copy_path(server.storage, file).read_bytes()
    s3.put_object(Bucket=bucket, Key=key, Body=content[::-1])
    assert call("verify", "--all", "--user", server.user.username).code == 0
    assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == content
