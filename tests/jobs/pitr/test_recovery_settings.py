"""Recoveries of servers whose settings differ from PostgreSQL's defaults."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from jobs.databases.registration import register
from jobs.models import BackupJob, PitrServer
from jobs.pitr.recovery.data_directory import recover_data_directory
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.pitr.recovery.target import RecoveryTarget
from pgbr.postgres.servers.os_user import chown_if_root, server_account
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.debian import program
from tests.jobs.pitr import sources
from tests.jobs.pitr.base_backups import query
from tests.jobs.pitr.indexing import MAJORS, tools_of
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.jobs.pitr.streaming import protect, streaming
from tests.servers import APP, TestServer

pytestmark = pytest.mark.slow
IDS = "SELECT id FROM orders ORDER BY id"
ORDERS = "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)"
# In megabytes. Set the variable to "1024" after changing how WAL is fetched.
SEGMENTS = [int(size) for size in os.environ.get("PITR_TEST_SEGMENTS", "1 64").split()]


@pytest.fixture(scope="module")
def shared() -> Iterator[TestServer]:
    with shared_source(17) as server:
        yield server


@pytest.fixture
def shop(transactional_db, shared, superuser, tmp_path) -> Protected:
    protected = Protected(shared, superuser, tmp_path)
    protected.run(ORDERS)
    return protected


@contextmanager
def recovered_server(source, server, at, user):
    """Recover the whole server, start it with nothing but pg_ctl, and yield a function that queries it."""
    path, tools = source.cluster.data.parent / "recovered", source.cluster.tools
    recover_data_directory(RecoveryTarget(server, at), path, by=user)
    done = tools.run("pg_ctl", "-D", str(path), "-l", f"{path}/test.log", "start", account=server_account())
    try:
        assert done.returncode == 0, (path / "test.log").read_text()
        with psycopg.connect(host=str(path), port=5432, user="postgres", dbname="shop") as conn:
            yield lambda statement: [row[0] for row in conn.execute(statement)]
    finally:
        tools.run("pg_ctl", "-D", str(path), "-m", "immediate", "stop", account=server_account())


def follow_advice(call, error: str, **values: str) -> None:
    """Run the `pitr enable` command that an error names, with its placeholders replaced."""
    text = re.search(r"pitr enable [^`]+", error)[0]
    for placeholder, value in values.items():
        text = text.replace(placeholder, value)
    said = call(*shlex.split(text))
    assert said.code == 0, said


@pytest.mark.parametrize("megabytes", SEGMENTS)
def test_non_default_wal_segment_sizes_are_streamed_and_recovered(
    transactional_db, superuser, source, megabytes
):
    limits = {"min_wal_size": f"{2 * megabytes}MB", "max_wal_size": "8GB", "max_slot_wal_keep_size": "8GB"}
    for name, value in limits.items():
        query(source, f"ALTER SYSTEM SET {name} = '{value}'")
    source.stop("fast")
    resize = (f"--wal-segsize={megabytes}", str(source.cluster.data))
    assert source.cluster.tools.run("pg_resetwal", *resize, account=server_account()).returncode == 0
    source.start()
    query(source, f"SET ROLE app; {ORDERS}")
    database = register(superuser, "shop", source.url(sources.SHOP, APP), by=superuser)
    with streaming(protect(database, superuser)) as streamer:
        query(source, "INSERT INTO orders SELECT generate_series(2, 20000)")
        query(source, "SELECT pg_switch_wal()")
        query(source, "INSERT INTO orders VALUES (20001)")
        at = streamer.catch_up()

    enqueue_recovery(RecoveryOrder(streamer.server, "shop", at, None, database, "new", "copy"), by=superuser)
    complete_queued()

    with psycopg.connect(source.url("copy")) as conn:
        assert conn.execute("SELECT count(*) FROM orders").fetchone() == (20001,)
    recorded = BackupJob.objects.get().manifest_dict["settings"]
    assert recorded["wal_segment_size"] == str(megabytes * 2**20)
    assert streamer.server.source_settings == recorded
    if megabytes > 16:
        with recovered_server(source, streamer.server, at, superuser) as ask:
            assert ask("SELECT count(*) FROM orders") == [20001]


@pytest.mark.parametrize("major", MAJORS)
def test_replication_origins_and_commit_timestamps_added_after_a_base_backup_recover(
    transactional_db, superuser, tmp_path, major
):
    with shared_source(major) as source:
        shop = Protected(source, superuser, tmp_path)
        shop.run(ORDERS)
        shop.back_up()
        backup = BackupJob.objects.get()
        older = {key: value for key, value in backup.manifest_dict.items() if key != "settings"}
        BackupJob.objects.update(manifest=older)
        limit = "max_active_replication_origins" if major >= 18 else "max_replication_slots"
        sources.configure(source, track_commit_timestamp="on", **{limit: "300"})
        shop.admin("SELECT pg_replication_origin_create('o' || n) FROM generate_series(1, 300) AS n")
        shop.admin("SELECT pg_replication_origin_advance(roname, '1/1') FROM pg_replication_origin")
        shop.run("INSERT INTO orders VALUES (2)")
        committed = "SELECT pg_xact_commit_timestamp(xmin) FROM orders WHERE id = 2"
        at = shop.store()

        shop.recover(at)

        assert shop.run(IDS, "copy") == [1, 2]
        with recovered_server(source, shop.server, at, superuser) as ask:
            assert ask("SELECT count(*) FROM pg_replication_origin_status WHERE remote_lsn = '1/1'") == [300]
            assert ask(committed) == shop.admin(committed) != [None]


def test_recovery_uses_a_raised_max_prepared_transactions_or_says_how_to_set_it(shop, call):
    shop.back_up()
    sources.configure(shop.source, max_prepared_transactions="201")
    with psycopg.connect(shop.source.url("shop"), autocommit=True) as conn:
        for number in range(2, 203):
            conn.execute(f"BEGIN; INSERT INTO orders VALUES ({number}); PREPARE TRANSACTION '{number}'")
        for number in range(2, 203):
            conn.execute(f"COMMIT PREPARED '{number}'")
    at = shop.store()

    follow_advice(call, shop.attempt(at).error, NUMBER="201")
    shop.recover(at)
    PitrServer.objects.update(recovery_settings={}, source_settings={"max_prepared_transactions": "201"})
    shop.recover(at, "seen")

    assert shop.run(IDS, "copy") == shop.run(IDS, "seen") == list(range(1, 203))


def test_database_and_role_settings_do_not_affect_the_dump_of_a_recovered_server(shop):
    shop.run(
        "CREATE TABLE notes (body text, price money, tags text[] DEFAULT '{NULL}');"
        "INSERT INTO notes VALUES ('Привет', 19.99, DEFAULT)"
    )
    deep = "SET max_stack_depth = '7MB'; CREATE VIEW deep AS SELECT " + " + ".join(["id"] * 4000)
    shop.admin(f"{deep} AS total FROM orders")
    shop.back_up()
    overrides = {"client_encoding": "LATIN1", "exit_on_error": "on"}
    overrides |= {"array_nulls": "off", "temp_file_limit": "0", "work_mem": "64kB", "DateStyle": "SQL, DMY"}
    with psycopg.connect(shop.source.superuser_url("shop"), autocommit=True) as conn:
        for name, value in overrides.items():
            conn.execute(f"ALTER DATABASE shop SET {name} = '{value}'")
        conn.execute("ALTER ROLE ALL SET max_stack_depth = '100kB'")
        at = datetime.now(UTC)
        conn.execute("ALTER ROLE ALL RESET ALL; ALTER DATABASE shop RESET ALL")
    shop.store()
    before = shop.run("SELECT notes::text FROM notes")
    shop.run("DELETE FROM notes")

    shop.recover(at, "shop", mode="existing", flags={"tables": ["notes"]})

    assert shop.run("SELECT notes::text FROM notes") == before


@pytest.mark.skipif(
    bool(servers.TEST_MAJOR) or servers.TEST_NEWEST,
    reason="Debian's builds are unpacked without their headers.",
)
def test_custom_wal_resource_manager_replays_once_preloaded_and_starts_no_bgworker(shop, call):
    source, folder = shop.source, shop.source.cluster.data.parent / "tally"
    folder.mkdir()
    headers = tools_of(source).run("pg_config", "--includedir-server", account=None).stdout.strip()
    code = Path(__file__).with_name("resource_manager.c")
    argv = [program("gcc", "gcc"), "-shared", "-fPIC", f"-I{headers}", "-o", folder / "tally.so", code]
    subprocess.run(argv, check=True)
    chown_if_root(folder, source.cluster.data.stat())
    search = f"$libdir:{folder}"
    sources.configure(source, dynamic_library_path=search, shared_preload_libraries="tally")
    shop.back_up()
    shop.admin(
        "CREATE FUNCTION pg_temp.mark() RETURNS void AS 'tally', 'tally_mark' LANGUAGE c;"
        "SELECT pg_temp.mark()"
    )
    shop.run("INSERT INTO orders VALUES (2)")
    at = shop.store()

    error = shop.attempt(at).error
    assert "The source preloaded: tally." in error
    follow_advice(call, error, LIBRARY="tally")
    assert "name the library tally, which" in shop.attempt(at).error
    chosen = {"shared_preload_libraries": "tally", "tally.journal": str(folder / "journal")}
    PitrServer.objects.update(recovery_settings=chosen | {"dynamic_libary_path": search})
    error = shop.attempt(at).error
    assert 'parameter "dynamic_libary_path"' in error
    assert "Correct the recovery settings" in error
    PitrServer.objects.update(recovery_settings=chosen | {"dynamic_library_path": search})
    shop.recover(at)

    assert shop.run(IDS, "copy") == [1, 2]
    assert (folder / "journal").read_text().split() == ["server", "redo", "single-user", "server"]
