"""A recovery reaches exactly its target or fails, whatever the source and the storage look like."""

import hashlib
import signal
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import psycopg
import pytest
import zstandard
from django.conf import settings

from jobs.catalog.encryption import set_encryption
from jobs.databases.registration import register
from jobs.errors import Forbidden
from jobs.history.cancel import cancel_job
from jobs.history.rerun import Unconfirmed, rerun_job
from jobs.models import BackupCopy, BaseBackup, QueuedJob, RecoveryPoint, RestoreJob, WalFile
from jobs.pitr.recovery import enqueue, feed
from jobs.pitr.recovery.target import Route
from jobs.pitr.windows import windows_of
from jobs.runtime import scratch
from jobs.runtime.control import Stop
from jobs.undo.operations import undo
from pgbr.crypto import age
from pgbr.postgres.servers import postmaster
from pgbr.postgres.servers.os_user import chown_if_root, server_account
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import recovering
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.servers import TestServer, is_alive
from tests.waiting import until
from tests.workers import database_url

pytestmark = pytest.mark.slow
IDS = "SELECT id FROM orders ORDER BY id"
COMMAND = ("enqueue_recovery", "shop", "--into", "shop")


@pytest.fixture(scope="module")
def source() -> Iterator[TestServer]:
    with shared_source(17) as server:
        yield server


@pytest.fixture
def unsaved(transactional_db, source, superuser, tmp_path) -> Iterator[Protected]:
    protected = Protected(source, superuser, tmp_path)
    protected.run("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    yield protected
    assert not leftovers()


@pytest.fixture
def shop(unsaved) -> Protected:
    unsaved.back_up()
    unsaved.run("INSERT INTO orders VALUES (2)")
    return unsaved


def now() -> datetime:
    return datetime.now(UTC)


def stored_path(key: str) -> Path:
    return Path(settings.BACKUP_FOLDER, key)


def test_recovery_time_is_exact_to_the_microsecond_and_wal_is_fetched_on_demand(shop, call, monkeypatch):
    for number in range(3, 8):
        shop.admin("SELECT pg_switch_wal()")
        shop.run(f"INSERT INTO orders VALUES ({number})")
    shop.store()
    last_commit = WalFile.objects.latest("end_lsn").last_commit_at
    monkeypatch.setattr(feed, "BATCH_BYTES", 2**24)
    fetch, on_disk = Route.fetch, []

    def counted(self, files, folder, control):
        fetch(self, files, folder, control)
        on_disk.append(len([*folder.glob("?" * 24), *folder.parent.glob("wal/" + "?" * 24)]))

    monkeypatch.setattr(Route, "fetch", counted)

    said = call(*COMMAND, "--at", str(last_commit - timedelta(microseconds=1)), "--as", "copy")
    assert " UTC into copy (new) queued" in said.out
    complete_queued()
    assert shop.run(IDS, "copy") == [1, 2, 3, 4, 5, 6]
    assert len(on_disk) > 5
    assert max(on_disk) <= 2

    # PostgreSQL's own target time fails if no commit follows it.
    row = shop.recover(last_commit, "latest")
    assert shop.run(IDS, "latest") == [1, 2, 3, 4, 5, 6, 7]
    assert datetime.fromisoformat(row.recovery["last_commit_at"]) == last_commit


def test_invalid_or_unconfirmed_recovery_requests_are_refused_without_queueing_a_job(shop, call, user):
    shop.run("CREATE UNLOGGED TABLE cache (id int)")
    end = str(shop.store())
    early = str(BaseBackup.objects.get().consistent_at - timedelta(microseconds=1))
    refusals = {
        ("--at", early, "--yes"): "outside the recovery window",
        ("--at", str(now() + timedelta(hours=1)), "--yes"): "outside the recovery window",
        ("--at", "", "--yes"): "not a date with a time",
        ("--before", "1-0-1", "--yes"): "no recovery point",
        ("--at", end): "will be replaced. Pass --yes",
        ("--at", end, "--table", "orders"): "will be modified. Pass --yes",
        ("--at", end, "--schema", "public", "--yes"): "No restore mode was selected",
        ("--at", end, "--as", "shop"): "already exists",
        ("--at", end, "--as", "copy", "--source-database", "x" * 64): "not the name of",
        ("--at", end, "--as", "copy", "--user", user.username): "superuser",
    }
    for arguments, message in refusals.items():
        said = call(*COMMAND, *arguments)
        assert said.code == 2, (arguments, said)
        assert message in said.err, arguments
    with pytest.raises(Forbidden):
        enqueue.enqueue_recovery(shop.order(now()), by=user)

    renamed = ("--source-database", "crm", "--accept", "unknown-source")
    checked = call(*COMMAND, "--at", end, *renamed, "--check")
    assert checked.code == 0  # The unlogged table has no rows to lose.
    assert 'comes from "crm", but is written to "shop"' in checked.out
    assert not QueuedJob.objects.filter(queue="restore").exists()


def test_recovery_waits_for_recent_wal_and_a_retry_does_not_swap_databases_again(shop, monkeypatch):
    shop.store()
    shop.run("INSERT INTO orders VALUES (3)")
    at = now()
    shop.run("DELETE FROM orders")
    plan = enqueue.plan_recovery

    def store_after_refusal(*arguments, **target):
        try:
            return plan(*arguments, **target)
        finally:
            shop.store()

    monkeypatch.setattr(enqueue, "plan_recovery", store_after_refusal)
    row = shop.recover(at, "shop", mode="replace")
    assert shop.run(IDS) == [1, 2, 3]

    # The worker died after the swap, so the next one must neither replay nor swap again.
    shop.run("INSERT INTO orders VALUES (4)")
    QueuedJob.objects.filter(id=row.id).update(status="pending", claim_id=None)
    again = complete_queued()
    assert "right after the swap" in " ".join(again.warnings)
    assert (again.recovery, again.kept_name, shop.run(IDS)) == (row.recovery, row.kept_name, [1, 2, 3, 4])
    undo(again, by=shop.user)
    assert shop.run(IDS) == []
    with pytest.raises(Unconfirmed):
        rerun_job(row.id, by=shop.user)


def test_recovery_works_despite_unusual_source_config_roles_locales_and_prepared_locks(unsaved):
    shop, marker = unsaved, unsaved.source.cluster.data.parent / "ran"
    shop.admin(f"ALTER SYSTEM SET recovery_end_command = 'touch {marker}'")
    shop.admin("ALTER SYSTEM SET shared_preload_libraries = absent")
    shop.back_up()
    shop.admin("ALTER SYSTEM RESET recovery_end_command")
    shop.admin("ALTER SYSTEM RESET shared_preload_libraries")
    shop.run("BEGIN; DROP TABLE orders; PREPARE TRANSACTION 'it''s open'")
    shop.admin("CREATE ROLE boss SUPERUSER LOGIN PASSWORD 'boss'")
    locale = "UPDATE pg_database SET datcollate = '{0}', datctype = '{0}' WHERE datname = '{1}';"
    with psycopg.connect(shop.source.url("postgres", "boss", "boss"), autocommit=True) as boss:
        (own,) = boss.execute("SELECT datcollate FROM pg_database WHERE datname = 'shop'").fetchone()
        boss.execute(
            "ALTER ROLE postgres RENAME TO dba; ALTER ROLE dba NOLOGIN;"
            "ALTER DATABASE shop SET session_preload_libraries = absent;"
            "ALTER DATABASE shop SET role = app; ALTER DATABASE shop ALLOW_CONNECTIONS false;"
            + locale.format("xx_XX.UTF-8", "template0")
            + locale.format("yy_YY.utf8", "shop")
        )
        at = now()
        boss.execute(
            "ALTER ROLE dba RENAME TO postgres; ALTER ROLE postgres LOGIN;"
            "ALTER DATABASE shop RESET ALL; ALTER DATABASE shop ALLOW_CONNECTIONS true;"
            + locale.format(own, "template0")
            + locale.format(own, "shop")
        )
    shop.run("COMMIT PREPARED 'it''s open'")
    shop.store()

    shop.recover(at, "shop", mode="existing", flags={"tables": ["orders"]})

    assert shop.run(IDS) == [1]
    assert not marker.exists()


def test_recovery_names_a_missing_extension_and_keeps_live_rows_of_unlogged_tables(shop):
    shop.admin(
        "CREATE EXTENSION ltree; CREATE TABLE paths AS SELECT 'a.b'::ltree AS path;"
        "UPDATE pg_proc SET probin = '$libdir/absent' WHERE probin = '$libdir/ltree'"
    )
    shop.run("CREATE UNLOGGED TABLE cache AS SELECT 1 AS id")
    at = shop.store()
    shop.run("DELETE FROM orders")

    assert "needs the extension library absent" in shop.attempt(at).error
    row = shop.recover(at, "shop", mode="existing", flags={"tables": ["orders", "cache"]})

    assert (shop.run(IDS), shop.run("SELECT id FROM cache")) == ([1, 2], [1])
    assert any("unlogged" in warning and "public.cache" in warning for warning in row.warnings)


def test_encrypted_recovery_creates_missing_roles_and_is_hidden_from_the_targets_owner(
    unsaved, call, user, tmp_path
):
    shop, key = unsaved, age.generate_key()
    set_encryption(shop.server.storage, [age.public_key(key)], by=shop.user)
    shop.back_up()
    shop.admin("CREATE ROLE clerk; CREATE ROLE till LOGIN IN ROLE clerk; ALTER TABLE orders OWNER TO clerk")
    at = str(shop.store())
    shop.admin("DROP TABLE orders; DROP ROLE clerk, till")
    register(user, "theirs", shop.source.superuser_url(), by=user)
    (tmp_path / "key").write_text(key)
    command = ("enqueue_recovery", "shop", "--at", at, "--into", "theirs", "--as", "copy")

    assert "--key-file" in call(*command).err
    call(*command, "--key-file", str(tmp_path / "key"), "--missing-roles", "create")
    row = complete_queued()

    assert shop.admin("SELECT tableowner FROM pg_tables WHERE tablename = 'orders'", "copy") == ["clerk"]
    assert shop.admin("SELECT has_table_privilege('till', 'orders', 'INSERT')", "copy") == [True]
    assert (row.user, QueuedJob.objects.get(id=row.id).sealed_key) == (shop.user, "")


def test_recovery_to_a_time_during_drop_database_returns_the_intact_database(shop):
    shop.source.drop_database("shop")
    shop.run("CREATE TEMPORARY TABLE later ()", "postgres")
    at = shop.store()
    # As if the drop, which has already taken effect, had committed only after that other commit.
    RecoveryPoint.objects.filter(pk=shop.point("drop_database").pk).update(time=at + timedelta(seconds=1))
    shop.recover(at)
    assert shop.run(IDS, "copy") == [1, 2]

    RecoveryPoint.objects.all().delete()
    assert 'no database "shop" at that moment' in shop.attempt(at, "other").error


def test_recovery_with_lost_wal_or_a_corrupt_base_backup_fails_instead_of_ending_early(shop, monkeypatch):
    for number in (3, 4, 5):
        shop.admin("SELECT pg_switch_wal()")
        shop.run(f"INSERT INTO orders VALUES ({number})")
    at = shop.store()
    fetch = Route.fetch

    def with_a_hole(self, files, folder, control):
        fetch(self, files, folder, control)
        if folder.name == "downloads":
            max(folder.iterdir()).write_bytes(bytes(2**24))

    with monkeypatch.context() as patch:
        patch.setattr(Route, "fetch", with_a_hole)
        assert "recovery ended before configured recovery target" in shop.attempt(at).error

    copy = BackupCopy.objects.get()
    path = stored_path(copy.storage_key)
    tar = zstandard.ZstdDecompressor().stream_reader(path.read_bytes(), read_across_frames=True).read()
    del copy.backup.manifest["index"]  # The file becomes one in format 1.
    copy.backup.save(update_fields=["manifest"])
    content = zstandard.compress(tar.replace(b"LABEL: ", b"LABEL:_", 1), 1)
    path.unlink()
    path.write_bytes(content)
    BackupCopy.objects.update(size=len(content), sha256=hashlib.sha256(content).hexdigest())
    assert 'checksum mismatch for file "backup_label"' in shop.attempt(at).error

    path.write_bytes(content[:1000])
    assert "pgbr no longer uses it" in shop.attempt(at).error
    assert windows_of(shop.server) == []
    assert shop.admin("SELECT datname FROM pg_database WHERE oid >= 16384") == ["shop"]


def test_replay_never_writes_to_a_tablespace_of_the_source(shop):
    location = shop.source.cluster.data.parent / "space"
    location.mkdir()
    chown_if_root(location, shop.source.cluster.data.stat())
    shop.admin(f"CREATE TABLESPACE space LOCATION '{location}'")
    shop.admin("CREATE TABLE far TABLESPACE space AS SELECT 1 AS id")
    at = shop.store()
    shop.admin("INSERT INTO far VALUES (2); CHECKPOINT")
    files = {path: path.read_bytes() for path in location.rglob("*") if path.is_file()}

    assert "A tablespace was created on the source" in shop.attempt(at).error

    assert {path: path.read_bytes() for path in location.rglob("*") if path.is_file()} == files
    shop.admin("DROP TABLE far")
    shop.admin("DROP TABLESPACE space")


def test_recovery_follows_a_promotion_and_can_be_cancelled_and_rerun(shop, monkeypatch):
    shop.store()
    shop.source.stop("fast")
    (shop.source.cluster.data / "standby.signal").touch()
    shop.source.start()
    shop.admin("SELECT pg_promote()")
    shop.admin("CHECKPOINT")
    shop.follow()
    for number in (3, 4, 5):
        shop.run(f"INSERT INTO orders VALUES ({number})")
        shop.admin("SELECT pg_switch_wal()")
    queued = shop.enqueue(shop.store())
    cancel_job(queued, by=shop.user)

    rerun_job(queued, by=shop.user)
    with monkeypatch.context() as patch:
        patch.setattr(feed.WalFeed, "step", lambda _: False)  # The server keeps waiting for its WAL.
        run, thread = recovering.start_queued()
        pid = until(server_pid, "the temporary server has started")
        run.control.stop(Stop.CANCEL)
        thread.join(60)
    assert (RestoreJob.objects.get(id=run.job.id).status, is_alive(pid)) == ("cancelled", False)

    rerun_job(run.job.id, by=shop.user)
    assert complete_queued().recovery["timeline"] > 1
    assert shop.run(IDS, "copy") == [1, 2, 3, 4, 5]


def server_pid() -> int | None:
    found = map(postmaster.read_pid_file, Path(settings.SCRATCH_FOLDER).glob("recovery-*/server/data"))
    return next((each.pid for each in found if each), None)


def test_worker_killed_during_a_recovery_leaves_no_temporary_server_or_directory(shop, start_worker):
    shop.enqueue(shop.store())
    shop.server.enabled = False
    shop.server.save()
    with psycopg.connect(database_url(), autocommit=True) as own:
        # The job saves what it has reached while the server runs, and this holds it there.
        own.execute(
            "SELECT pg_advisory_lock(7);"
            "CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            "PERFORM set_config('lock_timeout', '0', true), pg_advisory_xact_lock(7); RETURN NEW; END $$;"
            "CREATE TRIGGER hold BEFORE UPDATE OF recovery ON restore_jobs "
            "FOR EACH ROW EXECUTE FUNCTION hold()"
        )
        try:
            worker = start_worker()
            waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted"
            until(lambda: own.execute(waiting).rowcount, "the replay has ended")
            (folder,) = leftovers()
            serving = partial(postmaster.is_serving, server_pid(), folder / "server/data", server_account())
            assert serving()
            worker.signal(signal.SIGKILL, worker.python_pids())
            until(lambda: not serving(), "the temporary server has exited")
        finally:
            own.execute("SELECT pg_advisory_unlock(7)")
            own.execute("DROP FUNCTION hold CASCADE")
    until(lambda: scratch.sweep_orphans() >= 0 and not leftovers(), "the job's directory is swept")


def leftovers() -> list[Path]:
    return list(Path(settings.SCRATCH_FOLDER).glob("recovery-*"))
