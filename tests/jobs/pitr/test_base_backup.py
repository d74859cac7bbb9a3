"""Base backups of real servers."""

import json
import signal
import subprocess
import threading
import time
from datetime import timedelta

import psycopg
import pytest
from django.utils import timezone

from jobs.access.secrets import encrypt
from jobs.backup.sink import Sink
from jobs.catalog import copies
from jobs.catalog.encryption import set_encryption
from jobs.catalog.importing.manifest_record import InvalidManifest
from jobs.catalog.manifest import read_manifest
from jobs.catalog.storages import store_for
from jobs.metadata.connections import close_shared_connection
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage
from jobs.models.pitr import BaseBackup, PitrServer
from jobs.pitr.base_backup import processor
from jobs.pitr.base_backup import source as source_module
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.base_backup.manifest import parse_base_manifest
from jobs.queue.reap import reap_dead_worker
from jobs.runtime.control import Stop
from jobs.runtime.progress_writer import ByteMeter
from jobs.target.lock import find_database_oid
from jobs.target.swap import Rename, swap_databases
from pgbr.crypto import age
from pgbr.postgres.wal.lsn import format_lsn, parse_lsn
from pgbr.storage.base import StoreError
from tests.jobs.backup.restore_tools import toolset
from tests.jobs.pitr import sources
from tests.jobs.pitr.base_backups import query, server_row, start, start_queued, unpack
from tests.jobs.pitr.test_tablespaces import create_tablespace
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SLOTS = "SELECT slot_name FROM pg_replication_slots"
SWAP = [("shop", "replaced"), ("restored", "shop")]
SESSIONS = "SELECT pid FROM pg_stat_activity WHERE application_name LIKE 'pgbr/%'"


@pytest.fixture(scope="module")
def start_source():
    with sources.started() as start_server:
        yield start_server


@pytest.fixture(scope="module")
def source(start_source):
    server = start_source(18)
    query(server, "CREATE TABLE writes (n int)")
    return server


@pytest.fixture(autouse=True)
def folders(settings, tmp_path):
    settings.BACKUP_FOLDER = tmp_path / "backups"
    settings.SCRATCH_FOLDER = tmp_path / "scratch"
    yield
    close_shared_connection()


@pytest.fixture
def protect(superuser, settings):
    def protect(source):
        settings.PGBR_PG_BIN = [str(toolset(source.major).bin)]
        url = encrypt(source.url(sources.SHOP))
        database = Database.objects.create(user=superuser, name="shop", sealed_url=url)
        (identifier,) = query(source, "SELECT system_identifier::text FROM pg_control_system()")
        return server_row(superuser, database, system_identifier=identifier, major=source.major)

    return protect


@pytest.fixture
def server(protect, source):
    return protect(source)


class Gate:
    """Holds a base backup at its first write, as a slow storage would."""

    def __init__(self):
        self.reached, self.released = threading.Event(), threading.Event()
        self.error = None

    def hold(self, server):
        running = start(server)
        assert self.reached.wait(60), running.result().error
        return running


@pytest.fixture
def gate(monkeypatch):
    gate, write = Gate(), Sink.write

    def held(sink, data):
        gate.reached.set()
        gate.released.wait(120)
        if gate.error:
            raise gate.error
        return write(sink, data)

    monkeypatch.setattr(Sink, "write", held)
    # Output then starts long before the server has sent everything.
    monkeypatch.setattr("jobs.pitr.base_backup.archive.FRAME_BYTES", 2**20)
    monkeypatch.setattr(source_module, "POLL_SECONDS", 0.1)
    yield gate
    gate.released.set()


def write_and_checkpoint(source, segments=3):
    for _ in range(segments):
        query(source, "INSERT INTO writes SELECT generate_series(1, 5000)")
        query(source, "SELECT pg_switch_wal()")
        query(source, "CHECKPOINT")


def assert_verifies(source, backup, folder, keys=()):
    members = unpack(backup, folder, keys)
    assert members[-1] == "backup_manifest"
    subprocess.run([toolset(source.major).tool("pg_verifybackup"), "--quiet", folder], check=True)


def assert_nothing_left(source, tmp_path):
    until(lambda: not query(source, SLOTS) and not query(source, SESSIONS), "the slot and sessions are gone")
    stored = {path.name for path in (tmp_path / "backups").glob("**/pitr/**/*") if path.is_file()}
    assert stored <= {"server.json"}  # It belongs to the server, and each base backup rewrites it.
    assert not list((tmp_path / "scratch").glob("*"))
    assert not BackupCopy.objects.exists()
    assert not BaseBackup.objects.exists()


@pytest.mark.parametrize("major", [14, 18])
def test_base_backup_passes_pg_verifybackup_despite_a_failing_archive_command(
    major, start_source, protect, tmp_path
):
    source = start_source(major)
    sources.configure(source, archive_mode="on", archive_command="false")
    server = protect(source)
    backup = start(server).result()
    assert (backup.status, backup.error, backup.log) == ("completed", None, "")
    assert (backup.is_base_backup, backup.database, backup.database_name) == (True, None, "main")
    assert backup.storage_key.startswith(f"{server.folder}base/")
    assert query(source, SLOTS) == []
    assert_verifies(source, backup, tmp_path / "data")
    (wal,) = json.loads((tmp_path / "data/backup_manifest").read_text())["WAL-Ranges"]
    base = backup.base
    assert [base.timeline, format_lsn(base.start_lsn), format_lsn(base.end_lsn)] == list(wal.values())
    assert base.data_bytes >= sum(
        path.stat().st_size for path in tmp_path.glob("data/**/*") if path.is_file()
    )
    assert backup.size < base.data_bytes / 3


def test_encrypted_base_backup_in_s3_has_a_valid_manifest_for_imports(
    server, source, s3_storage, superuser, tmp_path
):
    key = age.generate_key()
    set_encryption(s3_storage, [age.public_key(key)], [key], by=superuser)
    PitrServer.objects.update(storage=s3_storage)
    backup = start(server).result()
    assert backup.storage_key.endswith(".tar.zst.age"), backup.error
    assert_verifies(source, backup, tmp_path / "data", tuple(copies.private_keys_for(backup)))

    manifest = read_manifest(store_for(s3_storage), backup.storage_key)
    parsed = parse_base_manifest(manifest, backup.storage_key, backup.size)
    assert BaseBackup.objects.filter(backup=parsed.record.job_id, **vars(parsed.position)).exists()
    assert (parsed.record.sha256, parsed.record.flags) == (backup.sha256, backup.flags)
    assert parsed.system_identifier == server.system_identifier
    for damage in (
        {"kind": "dump"},
        {"timeline": 2**40},
        {"timeline": None},
        {"end_lsn": "0/1"},
        {"start_lsn": []},
        {"data_bytes": -1},
        {"parent": "none"},
        {"format_version": 3},
        {"consistent_at": "2026-01-01T00:00"},
        {"artifact": manifest["artifact"] | {"size": 1}},
    ):
        with pytest.raises(InvalidManifest):
            parse_base_manifest(manifest | damage, backup.storage_key, backup.size)


def test_temporary_slot_retains_wal_through_checkpoints_during_a_base_backup(server, source, gate, tmp_path):
    running = gate.hold(server)
    assert query(source, "SELECT temporary FROM pg_replication_slots") == [True]
    write_and_checkpoint(source)
    until(BackupJob.objects.filter(progress__share__gt=0, progress__share__lt=1).exists, "there is progress")
    (last_write,) = query(source, "SELECT clock_timestamp()")
    gate.released.set()
    backup = running.result()
    assert backup.status == "completed", backup.error
    assert backup.base.end_lsn - backup.base.start_lsn > 2 * 2**24
    assert backup.base.consistent_at > last_write
    assert_verifies(source, backup, tmp_path / "data")


def test_base_backup_without_its_temporary_slot_fails_when_wal_is_recycled(
    server, source, gate, monkeypatch, tmp_path
):
    monkeypatch.setattr(source_module.SourceSession, "create_slot", lambda _: None)
    monkeypatch.setattr(source_module, "POLL_SECONDS", 600)
    running = gate.hold(server)
    write_and_checkpoint(source)
    gate.released.set()
    assert "The server wrote more WAL during the base backup" in running.result().error
    assert_nothing_left(source, tmp_path)


def test_base_backup_consistent_time_is_read_from_the_source_clock_after_it_ends(server, source, monkeypatch):
    clock, seen = source_module.SourceSession.clock, []

    def read_clock(session):
        seen.append(parse_lsn(query(source, "SELECT pg_current_wal_lsn()::text")[0]))
        return clock(session) + timedelta(hours=1)

    monkeypatch.setattr(source_module.SourceSession, "clock", read_clock)
    base = start(server).result().base
    assert seen[0] >= base.end_lsn
    assert base.consistent_at > timezone.now() + timedelta(minutes=50)


def test_stalled_base_backup_drops_its_slot_and_fails_at_the_retained_wal_limit(
    server, source, gate, tmp_path
):
    PitrServer.objects.update(max_retained_bytes=3 * 2**24)
    running = gate.hold(server)
    write_and_checkpoint(source, 4)
    until(lambda: not query(source, SLOTS), "the slot is dropped")
    gate.released.set()
    assert "stopped to protect the server's disk" in running.result().error
    assert_nothing_left(source, tmp_path)


def test_base_backup_fails_when_its_temporary_slot_is_lost(server, source, gate, tmp_path):
    running = gate.hold(server)
    (guard,) = (thread for thread in threading.enumerate() if thread.name == "base backup slot")
    query(source, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")
    until(lambda: not guard.is_alive(), "the backup is stopped")
    gate.released.set()
    assert "lost the temporary slot" in running.result().error
    assert "restart" not in running.result().error
    assert_nothing_left(source, tmp_path)


def test_wal_from_before_a_base_backup_does_not_count_toward_max_slot_wal_keep_size(
    server, source, gate, tmp_path
):
    query(source, "ALTER SYSTEM SET max_slot_wal_keep_size = '64MB'")
    query(source, "SELECT pg_reload_conf()")
    try:
        for _ in range(6):
            query(source, "INSERT INTO writes VALUES (1)")
            query(source, "SELECT pg_switch_wal()")
        running = gate.hold(server)
        write_and_checkpoint(source, 2)
        gate.released.set()
        assert running.result().status == "completed", running.result().error
    finally:
        query(
            source,
            f"ALTER SYSTEM SET max_slot_wal_keep_size = '{sources.SETTINGS['max_slot_wal_keep_size']}'",
        )
        query(source, "SELECT pg_reload_conf()")
    assert_verifies(source, running.result(), tmp_path / "data")


def test_base_backup_completes_while_its_database_is_swapped_by_a_restore(server, source, gate):
    running = gate.hold(server)
    source.create_database("restored")
    with psycopg.connect(source.superuser_url(), autocommit=True) as conn:
        renames = [Rename(old, new, find_database_oid(conn, old)) for old, new in SWAP]
        swap_databases(conn, renames, lambda: psycopg.connect(source.superuser_url(), autocommit=True))
        gate.released.set()
        backup = running.result()
        conn.execute("DROP DATABASE shop")
        conn.execute("ALTER DATABASE replaced RENAME TO shop")
    assert backup.status == "completed", backup.error


def test_cancelled_base_backup_leaves_no_slot_session_or_file(server, source, gate, tmp_path):
    running = gate.hold(server)
    running.run.control.stop(Stop.CANCEL)
    gate.released.set()
    assert running.result().status == "cancelled"
    assert_nothing_left(source, tmp_path)


def test_storage_outage_fails_the_base_backup_and_leaves_no_slot_or_file(server, source, gate, tmp_path):
    gate.error = StoreError("The storage is unreachable.", transient=True)
    gate.released.set()
    assert start(server).result().error == "The storage is unreachable."
    assert_nothing_left(source, tmp_path)


def test_disabling_pitr_during_a_base_backup_fails_it_and_leaves_no_slot_or_file(
    server, source, gate, tmp_path
):
    running = gate.hold(server)
    PitrServer.objects.update(enabled=False)
    gate.released.set()
    assert "was disabled or changed during the base backup" in running.result().error
    assert_nothing_left(source, tmp_path)


def test_killed_base_backup_leaves_no_slot_and_its_retry_deletes_partial_files(
    server, source, start_worker, settings, tmp_path
):
    folder = tmp_path / "shared"
    PitrServer.objects.update(storage=Storage.objects.create(name="shared", kind="folder", folder=folder))
    Database.objects.update(bandwidth_limit=1024)
    enqueue_base_backup(server, by=server.user)
    worker = start_worker("--queue", "backup", "--drain", PGBR_PG_BIN=settings.PGBR_PG_BIN[0])
    until(lambda: list(folder.rglob("*.part")), "the backup is being written")
    assert query(source, SLOTS)
    worker.signal(signal.SIGKILL, worker.python_pids())
    until(lambda: not query(source, SLOTS) and not query(source, SESSIONS), "the slot and sessions are gone")

    Database.objects.update(bandwidth_limit=None)
    until(lambda: reap_dead_worker(QueuedJob.objects.get().locked_by), "the job is requeued")
    backup = start_queued().result()
    stored = {str(path.relative_to(folder)) for path in folder.glob("pitr/**/*") if path.is_file()}
    assert stored == {backup.storage_key, f"{backup.storage_key}.json", f"{server.folder}server.json"}
    assert not list(folder.rglob("*.part"))


def test_base_backup_is_throttled_by_the_databases_bandwidth_limit(server, monkeypatch):
    Database.objects.update(bandwidth_limit=10_000)
    pauses = []
    monkeypatch.setattr(processor, "ByteMeter", lambda limit, _: ByteMeter(limit, pauses.append))
    began = time.monotonic()
    backup = start(server).result()
    assert backup.size / 10_000 - (time.monotonic() - began) < pauses[-1] < backup.size / 10_000


@pytest.mark.parametrize(
    ("change", "undo", "message"),
    [
        ("ALTER ROLE app NOREPLICATION", "ALTER ROLE app REPLICATION", 'ALTER ROLE "app" REPLICATION;'),
        (
            "SELECT pg_create_physical_replication_slot('s' || n) "
            "FROM generate_series(1, current_setting('max_replication_slots')::int) AS n",
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots",
            "no free replication slot",
        ),
    ],
    ids=["privilege", "slots"],
)
def test_base_backup_explains_a_missing_privilege_or_no_free_slot(
    server, source, change, undo, message, tmp_path
):
    query(source, change)
    try:
        assert message in start(server).result().error
    finally:
        query(source, undo)
    assert_nothing_left(source, tmp_path)


def test_page_with_a_wrong_checksum_fails_the_base_backup_and_is_named_in_its_log(server, source, tmp_path):
    query(source, "CREATE TABLE damaged AS SELECT generate_series(1, 1000) AS n")
    (path,) = query(source, "SELECT pg_relation_filepath('damaged')")
    query(source, "CHECKPOINT")
    try:
        with (source.cluster.data / path).open("r+b") as file:
            file.seek(8000)
            file.write(b"damage")
        backup = start(server).result()
    finally:
        query(source, "DROP TABLE damaged")
        query(source, "CHECKPOINT")
    assert "checksum verification failure" in backup.error
    assert path in backup.log
    assert_nothing_left(source, tmp_path)


def test_base_backup_refuses_a_server_with_a_different_system_identifier(server, source, tmp_path):
    PitrServer.objects.update(system_identifier="42")
    assert f"system identifier is {server.system_identifier}, not 42" in start(server).result().error
    assert_nothing_left(source, tmp_path)


@pytest.mark.parametrize(
    ("relation", "fix"),
    [
        ("'plain_index'", "REINDEX INDEX plain_index"),
        ("'fast_index'", "REINDEX INDEX fast_index"),
        ("reltoastrelid", "DROP TABLE indexed"),
    ],
)
def test_advice_for_a_corrupt_page_leads_to_a_base_backup(server, source, relation, fix):
    disk = create_tablespace(source, "fast")
    large = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 5000) n)"
    query(source, f"CREATE TABLE indexed AS SELECT {large} AS body, 0 AS n")
    query(source, "INSERT INTO indexed (n) SELECT generate_series(1, 1000)")
    query(source, "CREATE INDEX plain_index ON indexed (n)")
    query(source, "CREATE INDEX fast_index ON indexed (n) TABLESPACE fast")
    (path,) = query(
        source, f"SELECT pg_relation_filepath({relation}) FROM pg_class WHERE relname = 'indexed'"
    )
    query(source, "CHECKPOINT")
    try:
        with (source.cluster.data / path).open("r+b") as file:
            file.seek(16000)
            file.write(b"damage")
        error = start(server).result().error
        assert f"OID {path.split('/')[-2]}" in error
        assert query(source, error.split("`")[1]) == fix.split()[-1:]
        query(source, fix)
        query(source, "CHECKPOINT")
        assert start(server).result().status == "completed"
    finally:
        query(source, "DROP TABLE IF EXISTS indexed")
        query(source, "DROP TABLESPACE fast")
        disk.rmdir()
