"""Recoveries of a real server that has a second storage."""

import json
import shutil
from pathlib import Path

import pytest

from jobs.catalog.copier import task as copier
from jobs.catalog.encryption import set_encryption
from jobs.databases.registration import register
from jobs.lost_storages import declare_lost
from jobs.models import BackupJob, Database, PitrServer, Storage
from jobs.pitr.copies.second_copy import copy_due
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.pitr.wal.wal_files import live_files
from pgbr.crypto import age
from tests import s3server
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources, stored
from tests.jobs.pitr.into_service import recovered
from tests.jobs.pitr.ledger import ids
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.pitr.test_lost_copies import flip
from tests.jobs.pitr.test_second_storage import copy, copy_path, reach

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.usefixtures("unsafe_incrementals")
def test_second_storage_replaces_bad_files_and_then_the_deleted_first_storage(
    source, superuser, s3_storage, call, tmp_path
):
    Storage.objects.filter(pk=s3_storage.pk).update(user=superuser, prefix="off/site")
    first, second = stored.folder_storage(tmp_path / "first"), Storage.objects.get(pk=s3_storage.pk)
    key = age.generate_key()
    for storage in (first, second):
        set_encryption(storage, [age.public_key(key)], by=superuser)
        storage.refresh_from_db()
    sources.configure(source, summarize_wal="on")
    run(source, "CREATE TABLE orders AS SELECT 1 AS id", "ALTER TABLE orders OWNER TO app")
    shop = register(superuser, "shop", source.url("shop"), by=superuser)
    server = protect(shop, superuser, storage=first, second_storage=second)
    with streaming(server) as streamer:
        streamer.catch_up()
        run(source, "INSERT INTO orders VALUES (2)")
        incremental = streamer.back_up(incremental=True)
        assert incremental.base.parent_id, incremental.log
        run(source, "INSERT INTO orders VALUES (3)")
        middle = streamer.catch_up()
        run(source, "INSERT INTO orders VALUES (4)")
        streamer.catch_up()
    copy_due()
    copier.copy_due()

    for file in live_files(server):
        stored.path_of(server, file.storage_key).unlink()
    damaged = stored.path_of(server, incremental.storage_key)
    damaged.chmod(0o600)
    damaged.write_bytes(damaged.read_bytes()[:-9] + b"corrupted")
    enqueue_recovery(
        RecoveryOrder(server, "shop", middle, None, shop, "new", "copy", keys=(key,)), by=superuser
    )
    job = complete_queued()
    assert ids(source.url("copy"), "orders") == {1, 2, 3}
    assert "WAL was read from the second storage 'bucket'" in json.dumps(job.warnings)

    shutil.rmtree(first.folder)
    for model in (BackupJob, PitrServer, Database):
        model.objects.all().delete()
    first.delete()
    keys = [key for key in s3server.shared().keys(second.bucket) if ".zst" in key]
    assert keys
    assert all(key.startswith("off/site/pitr/") and ".age" in key for key in keys)
    call("import_storage", "bucket")
    (status,) = call("pitr_status", "shop", "--json").objects
    assert [base["kind"] for base in status["base_backups"]] == ["full", "incremental"]
    (tmp_path / "key").write_text(key)
    with recovered(call, source, "latest", "--key-file", str(tmp_path / "key")) as ask:
        assert ask("SELECT id FROM orders ORDER BY id") == [1, 2, 3, 4]


def test_repaired_second_storage_recovers_what_its_status_shows(source, superuser, call, tmp_path):
    first, second = (stored.folder_storage(tmp_path / name, name) for name in ("first", "second"))
    run(source, "CREATE TABLE orders AS SELECT 1 AS id")
    shop = register(superuser, "shop", source.url("shop"), by=superuser)
    server = protect(shop, superuser, storage=first, second_storage=second)
    with streaming(server) as streamer:
        streamer.catch_up()
        older = BackupJob.objects.get()
        run(source, "INSERT INTO orders VALUES (2)")
        newer = streamer.back_up()
        run(source, "INSERT INTO orders VALUES (3)")
        end = streamer.catch_up().isoformat()
    server.refresh_from_db()
    copy()
    said = call("verify", "--all")
    assert (said.code, "repaired" in said.out) == (0, False), said.out

    for backup in (older, newer):
        Path(second.folder, backup.copies.get(storage=second).storage_key).unlink()
    for file in live_files(server):
        flip(copy_path(second, file))
    assert call("verify", "--all").code == 1
    disk = Path(first.folder).rename(tmp_path / "unmounted")
    recover = ("recover_server", "shop", "--at", end, "--to", str(tmp_path / "data"))
    assert reach(server) == []
    assert "has no recovery window" in call(*recover).err

    disk.rename(first.folder)
    copy()
    Path(second.folder, newer.copies.get(storage=second).storage_key).unlink()
    shutil.rmtree(first.folder)
    assert call(*recover).code == 1  # This finds the loss.
    assert reach(server)
    assert "storage declare-lost first" in call(*recover).err
    declare_lost([first], by=superuser)
    with recovered(call, source, end) as ask:
        assert ask("SELECT id FROM orders ORDER BY id") == [1, 2, 3]
