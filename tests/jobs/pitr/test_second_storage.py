"""The second storage of a server, with made-up base backups and WAL."""

import json
import shutil
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from django.core.management import call_command
from django.db.models import F
from django.db.models.functions import Now
from django.test import override_settings

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import problems_of
from dashboard.health.pitr_status import status_with_problems
from jobs.catalog import deletion
from jobs.catalog.copier import task as copier
from jobs.catalog.storage_rules import delete_storage
from jobs.catalog.sweep.task import sweep_storage
from jobs.errors import Conflict, InvalidValue
from jobs.lost_storages import declare_lost
from jobs.models import BackupCopy, BackupJob, PitrServer, RecoveryPoint, Storage, WalFile, WalGap
from jobs.models.pitr import SecondCopy
from jobs.pitr.copies.second_copy import copy_due
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.recovery.timelines import reserve_timeline
from jobs.pitr.retention import prune
from jobs.pitr.setup.enable import PitrSettings, change_settings, disable, forget
from jobs.pitr.wal.wal_files import fetch_wal, live_files
from jobs.pitr.windows import plan_recovery
from pgbr.crypto import age
from pgbr.storage.base import StoreError
from pgbr.storage.local.writer import LocalWriter
from tests.jobs.pitr import stored
from tests.jobs.pitr.importing import RECIPIENT, fill, lose_metadata
from tests.jobs.pitr.stored import day, folder_storage, path_of, put_base, put_days, put_wal, spans


@pytest.fixture
def second(db, tmp_path):
    return folder_storage(tmp_path / "second", "second")


@pytest.fixture
def server(superuser, tmp_path, second):
    """A server with a window from day 1.5 to 4, which was stored before it got its second storage."""
    server = fill(superuser, folder_storage(tmp_path / "first", "first"))
    manifest = path_of(server, f"{BackupJob.objects.get().storage_key}.json")
    BackupJob.objects.update(manifest=json.loads(manifest.read_text()))
    return set_second(server, second)


def set_second(server, storage):
    """Change the second storage, without a grace period for the former one."""
    with override_settings(TRASH_DAYS=0):
        return change_settings(
            server, replace(PitrSettings.of(server), second_storage=storage), by=server.user
        )


def copy():
    copy_due()
    copier.copy_due()


def files(storage):
    """Return the contents of a storage's recovery files by their names in the server's directory."""
    found = Path(storage.folder).glob("pitr/*/**/*")
    return {"/".join(path.parts[path.parts.index("pitr") + 2 :]): path for path in found if path.is_file()}


def contents(storage):
    return {name: path.read_bytes() for name, path in files(storage).items() if not name.endswith(".json")}


def copy_path(storage, file):
    return files(storage)["wal/" + file.storage_key.rsplit("/", 1)[-1]]


def reach(server):
    windows = status_with_problems(server)["second_copy"]["windows"]
    return [(window["start"], window["end"]) for window in windows]


def days(start, end):
    return [(day(start).isoformat(), day(end).isoformat())]


def trouble(server):
    server = PitrServer.objects.get(pk=server.pk)
    return "".join(each.detail for each in problems_of(server) if each.kind is pitr_kinds.SECOND_COPY)


def segment(server, number):
    return live_files(server).get(timeline=2, start_lsn=stored.lsn(number))


def fetch(server, file, folder):
    """Return the warnings of fetching a whole segment, after checking its bytes."""
    notes = fetch_wal(PitrServer.objects.get(pk=server.pk), [file], folder)
    (path,) = folder.glob("0" * 7 + "?" * 17)
    assert path.read_bytes() == stored.content(file.timeline, file.start_lsn // stored.SEGMENT)
    shutil.rmtree(folder)
    return "".join(notes)


def damage(path):
    path.chmod(0o600)
    path.write_bytes(path.read_bytes()[::-1])


def test_earlier_files_are_copied_and_the_copy_is_imported_alone(server, second, superuser, capsys):
    assert reach(server) == []
    copy_due()
    assert reach(server) == []  # The base backup is not there yet.
    copy()
    assert (reach(server), trouble(server)) == (days(1.5, 4), "")
    call_command("pitr_status", "main")
    assert "in second, recoverable from" in capsys.readouterr().out
    assert reserve_timeline(server) == 100
    assert sweep_storage(second).strays.count == 0
    assert import_servers(second, by=superuser).servers == []

    lose_metadata()
    (found,) = import_servers(second, by=superuser).servers
    assert (spans(found.server), reserve_timeline(found.server)) == ([(1.5, 4)], 200)
    assert RecoveryPoint.objects.get().table_name == "orders"
    ((_, reason),) = import_servers(server.storage, by=superuser).rejected
    assert "another copy of the server main" in reason


def test_server_page_shows_how_far_the_copy_reaches(server, superuser, client):
    copy()
    put_wal(server, 4, 5, 5, timeline=2)
    client.force_login(superuser)
    page = client.get(f"/admin/pitr/{server.pk}/").text
    assert f"{day(4):%Y-%m-%d %H:%M:%S} UTC; 1 WAL file not copied" in page


def test_stalled_worker_does_not_delete_wal_that_its_successor_accepted(server, second, monkeypatch):
    publish = LocalWriter._publish

    def fail_late(writer):
        publish(writer)
        if writer._key.endswith(".zst"):
            monkeypatch.setattr(LocalWriter, "_publish", publish)
            SecondCopy.objects.update(leased_until=Now())
            copy()
            assert reach(server) == days(1.5, 5)
            raise StoreError("The disk did not answer.")

    copy()
    put_wal(server, 4, 5, 5, timeline=2)
    monkeypatch.setattr(LocalWriter, "_publish", fail_late)
    copy()
    assert LocalWriter._publish is publish
    assert reach(server) == days(1.5, 5)
    file = segment(server, 4)
    assert copy_path(second, file).read_bytes() == copy_path(server.storage, file).read_bytes()


def test_outage_is_reported_and_the_copy_catches_up(server, second):
    copy()
    disk = Path(second.folder).rename(second.folder + "-unmounted")
    Path(second.folder).touch()
    put_wal(server, 4, 5, 5, timeline=2)
    copy()
    assert "'second' cannot be updated" in trouble(server)
    assert (spans(server), reach(server)) == ([(1.5, 5)], days(1.5, 4))
    Path(second.folder).unlink()
    disk.rename(second.folder)
    copy()
    assert (reach(server), trouble(server)) == (days(1.5, 5), "")


def test_wal_that_no_worker_copies_is_reported(server):
    assert trouble(server) == ""
    WalFile.objects.update(created_at=F("created_at") - timedelta(hours=1))
    assert "lacks WAL that was stored at" in trouble(server)


def test_copy_that_is_written_wrongly_does_not_count_and_is_replaced(server, second, monkeypatch):
    write = LocalWriter.write
    with monkeypatch.context() as patch:
        patch.setattr(
            LocalWriter, "write", lambda self, data: write(self, data[::-1] if data[0] == 40 else data)
        )
        copy()
    assert "failed verification" in trouble(server)
    assert reach(server) == []
    copy()
    assert reach(server) == days(1.5, 4)
    assert contents(second).items() <= contents(server.storage).items()


def test_corrupt_wal_is_not_copied(server, second):
    damage(path_of(server, segment(server, 3).storage_key))
    copy()
    copy()
    assert (spans(server), reach(server)) == ([(1.5, 3)], days(1.5, 3))


@pytest.mark.parametrize(("fault", "reason"), [(Path.unlink, "first"), (damage, "checksum mismatch")])
def test_bad_wal_is_read_from_the_second_storage(server, second, tmp_path, fault, reason):
    copy()
    file = segment(server, 2)
    assert fetch(server, file, tmp_path / "wal") == ""
    fault(path_of(server, file.storage_key))
    note = fetch(server, file, tmp_path / "wal")
    assert "read from the second storage 'second'" in note
    assert reason in note
    sweep_storage(server.storage)
    assert (spans(server), WalGap.objects.count()) == ([(1.5, 4)], 0)
    assert "has lost 1 WAL file" in trouble(server)

    damage(copy_path(second, file))
    with pytest.raises(StoreError, match="now ends"):
        fetch(server, file, tmp_path / "wal")
    assert spans(server) == [(1.5, 2.5)]  # the end of the first timeline


def test_wal_is_read_while_the_first_storage_is_unreachable(server, tmp_path):
    copy()
    shutil.rmtree(server.storage.folder)
    Path(server.storage.folder).touch()
    assert "read from the second storage" in fetch(server, segment(server, 2), tmp_path / "wal")
    assert reserve_timeline(server) == 100


def test_lost_first_storage_leaves_the_windows_of_the_second(server, second, superuser, tmp_path):
    copy()
    put_wal(server, 4, 5, 5, timeline=2)
    shutil.rmtree(server.storage.folder)
    Path(server.storage.folder).touch()
    with pytest.raises(StoreError, match="storage declare-lost first"):
        fetch(server, segment(server, 4), tmp_path / "uncopied")
    with pytest.raises(Conflict, match="storage declare-lost first"):
        delete_storage(server.storage, by=superuser)
    declare_lost([server.storage], by=superuser)
    server = PitrServer.objects.get()
    assert spans(server) == [(1.5, 4)]
    assert "declared lost" in fetch(server, plan_recovery(server, at=day(4)).files[-1], tmp_path / "wal")

    delete_storage(server.storage, by=superuser)
    result = import_servers(second, by=superuser)
    assert (result.rejected, spans(result.servers[0].server)) == ([], [(1.5, 4)])


def test_scan_has_missing_copies_written_again(server, second):
    copy()
    before = files(second).keys()
    copy_path(second, segment(server, 2)).unlink()
    Path(f"{copy_path(second, segment(server, 3))}.json").unlink()
    files(second)["server.json"].unlink()
    sweep_storage(second)
    assert reach(server) == days(1.5, 2.5)
    copy()
    assert (reach(server), files(second).keys()) == (days(1.5, 4), before)


def test_retention_deletes_from_both_storages(server, second):
    put_days(server, 4, 19, timeline=2)
    put_base(server, 10.5, timeline=2)
    put_wal(server, 20, 20.5, 20.5, timeline=2)
    copy()
    before = len(contents(second))
    put_wal(server, 20, 21, 21, timeline=2)
    prune(server)
    WalFile.objects.exclude(delete_after=None).update(delete_after=Now())
    prune(server)
    deletion.delete_due()
    copy()
    assert contents(second) == contents(server.storage)
    assert (len(contents(second)) < before, reach(server)) == (True, days(10.5, 21))


def test_changing_the_second_storage_empties_the_old_one(server, second, superuser, tmp_path):
    copy()
    third = folder_storage(tmp_path / "third", "third")
    server = set_second(server, third)
    for storage in (second, third):
        with pytest.raises(Conflict, match="remove it from the settings"):
            delete_storage(storage, by=superuser)
    copy()
    assert (files(second), reach(server), spans(server)) == ({}, days(1.5, 4), [(1.5, 4)])
    delete_storage(second, by=superuser)


def test_removed_second_storage_gets_no_more_copies_and_is_emptied_with_its_server(server, second, superuser):
    copy()
    before = contents(second)
    put_base(server, 3.5)
    copy_due()  # This plans its copy.
    change_settings(server, replace(PitrSettings.of(server), second_storage=None), by=superuser)
    copy()
    assert contents(second) == before

    disable(server, by=superuser)
    forget(server, by=superuser)
    assert files(second) == {}


def test_second_storage_that_never_worked_can_be_removed_and_deleted(server, second, superuser):
    Path(second.folder).rmdir()
    Path(second.folder).touch()
    copy()
    assert "cannot be updated" in trouble(server)
    set_second(server, None)
    copy()
    assert trouble(server) == ""
    delete_storage(second, by=superuser)


def test_removing_the_second_storage_keeps_files_that_the_first_lacks(server, second, tmp_path):
    copy()
    file, base = segment(server, 2), BackupJob.objects.get()
    for key in (file.storage_key, base.storage_key):
        path_of(server, key).unlink()
    set_second(server, None)
    copy()
    assert len([name for name in contents(second) if name.endswith(".zst")]) == 2
    assert "second storage" in fetch(server, file, tmp_path / "wal")


def test_deleting_the_data_empties_both_storages(server, second, superuser):
    copy()
    disable(server, by=superuser)
    forget(server, by=superuser)
    assert (files(server.storage), files(second)) == ({}, {})
    assert not any(model.objects.exists() for model in (PitrServer, SecondCopy, BackupCopy))


def test_lost_second_storage_is_reported_and_can_be_deleted(server, second, superuser):
    copy()
    declare_lost([second], by=superuser)
    assert "declared lost" in trouble(server)
    delete_storage(second, by=superuser)
    assert (trouble(server), spans(server)) == ("", [(1.5, 4)])


def test_second_storage_at_the_same_location_is_refused(server):
    with pytest.raises(InvalidValue, match="same location"):
        set_second(server, folder_storage(Path(server.storage.folder), "twin"))


def test_encrypted_second_storage_gets_no_plaintext(server, second, tmp_path):
    third = folder_storage(tmp_path / "third", "third")
    third.seal_to = RECIPIENT
    with pytest.raises(InvalidValue, match="Encrypt the first one too"):
        set_second(server, third)

    Storage.objects.filter(pk=second.pk).update(seal_to=RECIPIENT)
    copy()
    assert "unencrypted files are not copied" in trouble(server)
    Storage.objects.filter(pk=server.storage_id).update(seal_to=age.public_key(age.generate_key()))
    file = put_wal(server, 4, 5, 5, timeline=2)
    copy()
    assert {name for name in contents(second) if ".zst" in name} == {file.storage_key.split("/", 2)[-1]}
    assert copy_path(second, file).read_bytes().startswith(b"age-encryption.org")
