"""Reading a versioned bucket as it was at an earlier time."""

import re
from datetime import timedelta

import pytest
from django.urls import reverse

from jobs.backup.enqueue import enqueue_backup
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.task import sweep_storage
from jobs.catalog.verify import verify_copy
from jobs.errors import Conflict
from jobs.models import BackupCopy, BackupJob, PitrServer, Storage, WalFile
from jobs.pitr.setup.enable import write_description
from jobs.pitr.wal.wal_files import fetch_wal, live_files
from jobs.pitr.wal.wal_reader import WalReader
from pgbr.storage.base import ObjectMissing, StoreError, never_stop
from pgbr.storage.s3 import client
from schedules import services
from schedules.spec import Plan, Target
from tests import s3server, sample
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.catalog.importing.attacks import attack, lock_bucket, next_second, overwrite
from tests.jobs.pitr import stored

pytestmark = pytest.mark.django_db


@pytest.fixture
def locked(s3_storage, root):
    return lock_bucket(s3_storage)


def put(storage, key, content):
    s3server.shared().client().put_object(Bucket=storage.bucket, Key=key, Body=content)


def read(store, key):
    return b"".join(store.read(key))


def with_page_size(storage, page_size, monkeypatch):
    """Return a store whose listings of the whole bucket have short pages."""
    monkeypatch.setattr(client, "_clients", {})
    store = store_for(storage, retry_seconds=1)
    events = client.get_client(store._bucket._parameters).meta.events

    def limit_page(params, **_):
        if not params["Prefix"]:
            params["MaxKeys"] = page_size

    events.register("provide-client-params.s3.ListObjectVersions", limit_page)
    return store


def test_no_file_is_omitted_wherever_a_page_of_versions_ends(locked, monkeypatch):
    keys = [name + suffix for name in ("p/a", "p/b", "q/a") for suffix in ("", ".globals.sql", ".json")]
    for key in keys:
        put(locked, key, b"first")
    before = next_second()
    attack(locked)

    for page_size in range(2, 20):
        locked.as_of = before
        assert [info.key for info in with_page_size(locked, page_size, monkeypatch).list()] == keys
        locked.as_of = None
        assert (
            sorted(info.key for info in with_page_size(locked, page_size, monkeypatch).list_hidden()) == keys
        )


@pytest.mark.parametrize("page_size", [1000, 2])
def test_each_key_has_the_version_of_that_time(locked, page_size, monkeypatch):
    s3 = s3server.shared().client()
    for key in ("a", "a.json", "deleted", "rewritten"):
        put(locked, key, b"first")
    next_second()
    put(locked, "rewritten", b"second")
    s3.delete_object(Bucket=locked.bucket, Key="deleted")
    locked.as_of = next_second() + timedelta(milliseconds=900)  # The attack begins within this second.
    put(locked, "later", b"first")
    attack(locked)
    store = with_page_size(locked, page_size, monkeypatch)

    assert {info.key: info.size for info in store.list()} == {"a": 5, "a.json": 5, "rewritten": 6}
    assert [read(store, key) for key in ("a", "rewritten", "later")] == [b"first", b"second", b"first"]
    assert [info.key for info in store.list_hidden()] == ["deleted"]
    assert read(store.including_hidden(), "deleted") == b"first"
    for key in ("deleted", "never"):
        with pytest.raises(ObjectMissing):
            store.stat(key)
    for change in (lambda: store.delete("a"), lambda: store.put_bytes("new", b"")):
        with pytest.raises(StoreError, match="read-only"):
            change()


@pytest.mark.django_db(transaction=True)
def test_an_overwritten_backup_names_its_earlier_version_and_the_advice_restores_it(
    locked, backups, restores, shop, call
):
    backup = backups.of(backups.register(shop.url, "shop"), {}, locked)
    next_second()
    overwrite(locked, backup.storage_key)
    name = restores.target(shop.server)
    target = restores.at(shop.server, name)
    failed = restores.finish(restores.order(target, backup, "empty", name))
    problem = verify_copy(backup.copies.get()).problem
    assert "earlier version" in failed.error
    assert backup.copies.get().state == "failed"

    overwritten_at = re.search("overwritten at (.*? UTC)", problem)[1]
    assert call("import_storage", locked.name, "--as-of", overwritten_at).code == 0
    assert restores.finish(restores.order(target, backup, "empty", name)).status == "completed"
    assert sample.rows(shop.server, name) == sample.rows(shop.server, shop.name)

    assert call("import_storage", locked.name, "--as-of", "off").code == 0
    assert backup.copies.get().state == "failed"
    assert "corrupt" in call("status").out


def test_every_change_of_the_time_judges_the_versions_that_it_shows(locked, root, call):
    def windows_at(time):
        assert call("import_storage", locked.name, "--as-of", str(time)).code == 0
        return stored.spans(PitrServer.objects.get())

    server = stored.make_server(root, locked)
    PitrServer.objects.update(enabled=False)
    base, _ = stored.put_base(server, 1.5), stored.put_base(server, 2.5)
    keys = [base.backup.storage_key, stored.put_days(server, 1, 3)[3].storage_key]
    originals = {key: read(store_for(locked), key) for key in keys}
    before = next_second()
    for key in keys:
        overwrite(locked, key)
    after = next_second()

    for later in ("off", after):
        assert windows_at(before) == [(1.5, 4)]
        assert windows_at(later) == [(2.5, 3)]
        sweep_storage(Storage.objects.get(pk=locked.pk))  # It compares only sizes.
        assert stored.spans(server) == [(2.5, 3)]
    for key, content in originals.items():
        put(locked, key, content)
    assert windows_at("off") == [(1.5, 4)]


@pytest.mark.django_db(transaction=True)
def test_a_manifest_without_its_file_is_reported(locked, backups, shop, root, call):
    server = stored.make_server(root, locked)
    backup = backups.of(backups.register(shop.url, "shop"), {}, locked)
    keys = [backup.storage_key, stored.put_days(server, 1, 1)[1].storage_key]
    PitrServer.objects.update(enabled=False)
    WalFile.objects.all().delete()
    put(locked, f"{server.folder}wal/00000064.reserved.json", b"{}")
    for key in keys:
        s3server.shared().client().delete_object(Bucket=locked.bucket, Key=key)

    said = call("import_storage", locked.name)

    for key in keys:
        assert f"Skipped: {key}: only its manifest was found." in said.err
    assert "reserved" not in said.err


def test_pieces_are_skipped_only_if_their_whole_segment_was_intact(locked, root, call, tmp_path):
    server = stored.make_server(root, locked)
    write_description(server)
    pieces = [stored.put_wal(server, start, start + 0.5, start + 0.5) for start in (1, 1.5, 2, 2.5, 3)]
    whole = stored.put_days(server, 1, 2)
    overwrite(locked, whole[2].storage_key)
    before = next_second()
    overwrite(locked, whole[1].storage_key)
    PitrServer.objects.all().delete()

    for _ in range(2):
        said = call("import_storage", locked.name, "--as-of", before.isoformat())
        imported = set(WalFile.objects.values_list("storage_key", flat=True))
        assert imported == {file.storage_key for file in (whole[1], *pieces[2:])}
        assert f"Skipped: {whole[2].storage_key}" in said.err

    server = PitrServer.objects.get()
    fetch_wal(server, live_files(server), tmp_path / "wal")
    for number in (1, 2):
        assert (tmp_path / "wal" / f"00000001{number:016}").read_bytes() == stored.content(1, number)
    assert sweep_storage(server.storage).strays.count == 1  # the corrupt segment


def test_overwritten_wal_names_its_earlier_version_and_returns_to_the_window(locked, root, call, tmp_path):
    server = stored.make_server(root, locked)
    file = stored.put_days(server, 1, 1)[1]
    before = next_second()
    overwrite(locked, file.storage_key)
    with pytest.raises(StoreError, match="earlier version"):
        list(WalReader(server, tmp_path, never_stop).read([file]))
    assert not WalFile.objects.filter(delete_after=None).exists()
    PitrServer.objects.update(enabled=False)

    assert call("import_storage", locked.name, "--as-of", before.isoformat()).code == 0
    file = WalFile.objects.get(delete_after=None)
    assert len(list(WalReader(file.server, tmp_path, never_stop).read([file]))) == 1


@pytest.mark.django_db(transaction=True)
def test_the_storage_is_read_only_until_that_is_ended_and_no_record_is_removed(
    locked, backups, shop, root, call
):
    database = backups.register(shop.url, "shop")
    assert backups.of(database, {}, locked).error is None
    before = next_second()
    backups.of(database, {}, locked)
    attack(locked)
    assert call("import_storage", locked.name, "--as-of", before.isoformat(), "--dry-run").code == 0
    assert Storage.objects.get(pk=locked.pk).as_of is None

    assert "Add another storage" in call("import_storage", locked.name, "--as-of", before.isoformat()).err
    locked.refresh_from_db()
    assert (sweep_storage(locked).error, BackupJob.objects.count()) == (None, 2)
    assert [verify_copy(copy).problem for copy in BackupCopy.objects.all()] == ["", ""]
    assert "read-only" in call("list_storages").out
    assert "is read-only" in browser(root).get(reverse("admin:jobs_storage_change", args=[locked.pk])).text
    with pytest.raises(Conflict, match="Add another storage"):
        enqueue_backup(database, {}, storage=locked, by=root)

    assert call("import_storage", locked.name, "--as-of", "off").code == 0
    locked.refresh_from_db()
    assert backups.of(database, {}, locked).status == "completed"


@pytest.mark.django_db(transaction=True)
def test_a_plain_import_points_to_the_earlier_version_of_a_manifest(locked, backups, shop, disaster, call):
    backup = backups.of(backups.register(shop.url, "shop"), {}, locked)
    disaster()
    overwrite(locked, f"{backup.storage_key}.json")

    assert "--as-of TIME" in call("import_storage", locked.name).err


def test_a_storage_that_is_in_use_or_has_no_versions_is_refused(locked, nas, root, backups, shop, call):
    def refusal(storage, time="now"):
        said = call("import_storage", storage.name, "--as-of", time)
        assert (said.code != 0, Storage.objects.get(pk=storage.pk).as_of) == (True, None)
        return said.err

    put(locked, "file", b"content")
    plain = Storage.objects.get(pk=locked.pk)
    plain.pk, plain.name, plain.bucket = None, "plain", s3server.shared().new_bucket()
    plain.save(force_insert=True)
    put(plain, "file", b"content")
    assert "no versions" in refusal(plain)
    assert "no versions" in refusal(nas)
    assert "future" in refusal(locked, "2999-01-01 10:00")

    database = backups.register(shop.url, "shop")
    schedule = services.create(database, Plan("nightly", "30 2 * * *", storages=[Target(locked)]), by=root)
    assert "nightly" in refusal(locked)
    schedule.storages.clear()
    database.storage = locked
    database.save()
    assert "nightly" in refusal(locked)
    schedule.delete()
    stored.make_server(root, locked)
    assert "stream WAL" in refusal(locked)
