"""The steps that `recover_server` lists put the server into service, on a unique timeline."""

import re
import shlex
from contextlib import ExitStack

import psycopg
import pytest

from jobs.catalog.storages import default_storage, store_for
from jobs.catalog.sweep.task import sweep_storage
from jobs.databases.registration import register
from jobs.models import ActivityEvent, BackupJob, PitrServer, WalTimeline
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.recovery.inspection import DatabaseFacts, ServerFacts
from jobs.pitr.recovery.next_steps import RecoveredServer, next_steps
from jobs.pitr.recovery.source_config import SourceConfig, may_be_secret, read_source_config
from jobs.pitr.recovery.timelines import reserve_timeline
from pgbr.postgres.servers import locales
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import chown_tree
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources, stored
from tests.jobs.pitr.into_service import as_owner, in_service, query, shell, stop
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.pitr.recovering import Protected
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.servers import SUPERUSER
from tests.waiting import until

pytestmark = pytest.mark.slow
ODD = 'it\'s "odd" host=x'
LOCALE = "de_LU.UTF-8"
CATALOGS = """
SELECT rolname::text FROM pg_roles UNION ALL SELECT datname || datallowconn FROM pg_database ORDER BY 1
"""
COMMITTED_AT = "SELECT pg_xact_commit_timestamp(xmin) FROM orders WHERE id = 1"


def test_steps_printed_by_recover_server_put_a_complex_server_back_into_service(
    transactional_db, make_source, superuser, tmp_path, call
):
    assert not locales.is_available(LOCALE)
    source = make_source(17)
    sources.configure(
        source, wal_keep_size="1GB", max_prepared_transactions="2", track_commit_timestamp="on",
        shared_preload_libraries="pg_stat_statements", work_mem="7MB",
        primary_conninfo="host=127.0.0.1 port=1 password=hunter2",
    )  # fmt: skip
    shop = Protected(source, superuser, tmp_path)
    source.create_database(ODD)
    shop.run("CREATE TABLE orders (id int); CREATE UNLOGGED TABLE cache AS SELECT 1")
    shop.run("CREATE TABLE words (word text PRIMARY KEY); INSERT INTO words VALUES ('a'), ('B'), ('c')", ODD)
    shop.run("CREATE COLLATION old (provider = icu, locale = 'de', version = '1')")
    shop.run("CREATE TABLE names (name text COLLATE old PRIMARY KEY)")
    shop.admin("SELECT pg_create_physical_replication_slot('standby_one')")
    shop.admin(f"CREATE SUBSCRIPTION feed CONNECTION 'host={tmp_path}' PUBLICATION p WITH (connect = false)")
    shop.admin("ALTER SUBSCRIPTION feed ENABLE")
    with (source.cluster.data / "postgresql.conf").open("a") as config:  # The source does not reload it.
        config.write(f"synchronous_standby_names = 'one'\ndata_directory = '{source.cluster.data}'\n")
    shop.back_up()
    shop.run("INSERT INTO orders VALUES (1)")
    shop.run("BEGIN; INSERT INTO orders VALUES (2); PREPARE TRANSACTION E'pay''\\n1'")
    # This imitates a source with a locale that this host lacks, whose C library sorted differently.
    shop.admin(
        f"UPDATE pg_database SET datcollate = '{LOCALE}', datctype = '{LOCALE}', datcollversion = '2.17' "
        "WHERE datname LIKE 'it%'"
    )
    shop.store()
    catalogs, committed_at = shop.admin(CATALOGS), shop.admin(COMMITTED_AT)
    source.stop()
    path = source.cluster.data.with_name("new dir")

    said = call("recover_server", "shop", "--at", "latest", "--to", str(path))

    assert said.code == 0, said.err
    assert "hunter2" not in said.out + said.err
    for expected in ("# primary_conninfo = (hidden)", "standby_one", 'public.cache in "shop"', '"feed"'):
        assert expected in said.out
    assert "work_mem" not in (path / "postgresql.auto.conf").read_text()
    assert len(list((path / "pg_twophase").iterdir())) == 1
    with in_service(said.out, source, path, lambda sql: re.sub("-- (COMMIT|ALTER)", r"\1", sql)) as server:
        shop_url, admin = server.url(), server.url(user=SUPERUSER)
        assert query(shop_url, "INSERT INTO orders VALUES (3) RETURNING id") == [3]
        assert query(shop_url, "SELECT id FROM orders ORDER BY id") == [1, 2, 3]
        assert query(shop_url, COMMITTED_AT) == committed_at != [None]
        by_index = f"{server.url(ODD)}?options=-cenable_sort%3Doff"
        assert query(by_index, "SELECT word FROM words ORDER BY word") == ["a", "B", "c"]
        assert query(admin, "SELECT collversion <> '1' FROM pg_collation WHERE collname = 'old'") == [True]
        assert query(admin, CATALOGS) == catalogs
        names = ("work_mem", "shared_preload_libraries", "data_directory", "max_logical_replication_workers")
        values = [query(admin, f"SHOW {name}")[0] for name in names]
        assert values == ["7MB", "pg_stat_statements", str(path), "4"]
        with pytest.raises(psycopg.OperationalError, match="password"):
            query(re.sub(r"app:[^@]*", "app:wrong", shop_url), "SELECT 1")


def test_recovered_servers_get_unique_timelines_across_an_import_and_standbys_follow(
    transactional_db, make_source, superuser, tmp_path, call
):
    source = make_source(14)
    folder, programs = source.cluster.data.parent, source.cluster.tools.bin
    back_up = [str(programs / "pg_basebackup"), "--checkpoint=fast", "--no-sync", "-d"]
    database = register(superuser, "shop", source.url(sources.SHOP), by=superuser)
    run(source, "CREATE TABLE orders AS SELECT 1 AS id", "ALTER TABLE orders OWNER TO app")
    for name in ("postgresql.conf", "pg_hba.conf", "pg_ident.conf"):  # Debian keeps them in /etc.
        (source.cluster.data / name).unlink()
    (source.cluster.data / "postgresql.auto.conf").write_text("")
    server = protect(database, superuser, storage=stored.folder_storage(tmp_path / "storage"))
    shell(shlex.join([*back_up, source.url(""), "-D", str(folder / "old")]))
    with streaming(server) as streamer:
        run(source, "INSERT INTO orders VALUES (2)")
        streamer.catch_up()
    source.stop()

    first = call("recover_server", "shop", "--at", "latest", "--to", str(folder / "first"), "--json")
    for model in (BackupJob, PitrServer, ActivityEvent):
        model.objects.all().delete()
    assert import_servers(server.storage, by=superuser).rejected == []
    second = call("recover_server", "shop", "--at", "latest", "--to", str(folder / "second"))

    assert (first.code, second.code) == (0, 0), first.err + second.err
    assert sweep_storage(server.storage).strays.count == 0
    assert [step["kind"] for step in first.objects[0]["steps"]] == [
        "start", "safeguards", "missing_configuration", "missing_access_rules", "restart", "pitr",
    ]  # fmt: skip
    controls = (shell(as_owner(programs / "pg_controldata", folder / name)) for name in ("first", "second"))
    assert [re.search(r"'s TimeLineID: +(\d+)", text)[1] for text in controls] == ["100", "200"]
    with in_service(second.out, source, folder / "second") as result, ExitStack() as stack:
        assert query(result.url(), "INSERT INTO orders VALUES (3) RETURNING id") == [3]
        for standby in (folder / "old", folder / "new"):  # Both follow the latest timeline, as by default.
            if not standby.exists():  # Its checkpoint removes WAL that the source's old standby needs.
                shell(shlex.join([*back_up, result.url(""), "-D", str(standby)]))
            port = free_port()
            (standby / "standby.signal").touch()
            (standby / "pg_hba.conf").write_text("host all all 127.0.0.1/32 scram-sha-256\n")
            (standby / "postgresql.conf").write_text("unix_socket_directories = ''\n")
            (standby / "postgresql.auto.conf").write_text(
                f"port = {port}\nlisten_addresses = '127.0.0.1'\nprimary_conninfo = '{result.url('')}'\n"
                "max_prepared_transactions = 200\nmax_locks_per_transaction = 256\n"
                "wal_retrieve_retry_interval = 100\n"
            )
            if source.cluster.account is not None:
                chown_tree(standby, source.cluster.account)
            stack.callback(stop, source, standby)
            shell(as_owner(programs / "pg_ctl", "-D", standby, "-l", standby / "test.log", "start"))
            url = result.url().replace(f":{result.port}/", f":{port}/")
            until(
                lambda url=url: query(url, "SELECT count(*) FROM orders") == [3],
                f"{standby.name} follows",
                seconds=30,
            )
        call("add_database", "NAME", "--url", "-", stdin=result.url())
        words = shlex.split(result.pitr)
        enabled = call("enable_pitr", *words[words.index("enable") + 1 :], "--allow-unlimited-wal")
        assert enabled.code == 0, enabled.out + enabled.err


def test_timeline_reserved_for_a_recovery_is_well_above_all_known_ones_of_the_cluster(superuser):
    store_for(default_storage()).prepare()  # A missing directory is refused once it should hold a backup.
    server, moved = recorded_server(superuser), recorded_server(superuser, "moved")
    WalTimeline.objects.create(server=moved, timeline=99, history="1\t0/1\t\n")
    assert [reserve_timeline(each) for each in (server, moved, server)] == [200, 300, 400]


def test_a_read_only_storage_does_not_prevent_unique_timelines(superuser, tmp_path, call, monkeypatch):
    def refuse(*_, **__):
        raise StoreError("read-only")

    recorded_server(superuser)
    monkeypatch.setattr(LocalStore, "put_bytes", refuse)
    for _ in range(2):  # The base backup has no file, but the timeline is chosen first.
        call("recover_server", "pg-main", "--at", "10 minutes ago", "--to", str(tmp_path / "new"))
    events = ActivityEvent.objects.filter(action="recover server")
    assert sorted(event.detail["timeline"] for event in events) == [100, 200]


def test_post_recovery_steps_list_missing_programs_first_and_name_preload_libraries(tmp_path):
    (tmp_path / "present.so").touch()
    databases = [DatabaseFacts("shop", missing_extensions=["postgis"]), DatabaseFacts("crm", "No ICU.")]
    server = RecoveredServer(
        PitrServer(major=16), tmp_path, tmp_path, [], ServerFacts(databases, library_directory=str(tmp_path)),
        SourceConfig([], {}, {}, []), {"shared_preload_libraries": "present, absent"}, {}, None,
    )  # fmt: skip
    steps = {step.kind: step for step in next_steps(server)}
    assert list(steps)[:3] == ["programs", "unreadable_database", "start"]
    assert "lacks the extension postgis, the library absent." in steps["programs"].text
    assert steps["preloaded_libraries"].actions[0].lines == ["shared_preload_libraries = 'present, absent'"]
    assert "replication_slots" in steps  # An older base backup did not record them.


def test_postgresql_conf_includes_outside_the_data_directory_are_not_read(tmp_path):
    data = tmp_path / "data"
    (data / "conf.d").mkdir(parents=True)
    (tmp_path / "outside.conf").write_text("port = 1\n")
    (data / "conf.d" / "a.conf").write_text("Work_Mem 8MB # more\ninclude 'a.conf'\nx.y = 'it''s \\\\'\n")
    (data / "postgresql.conf.source").write_text(
        "#port = 2\ninclude_dir 'conf.d'\ninclude '../outside.conf'\n"
    )
    config = read_source_config(data)
    assert config.values == {"work_mem": "8MB", "x.y": "it's \\"}
    assert config.missing_includes == ["../outside.conf"]


def test_conninfo_command_and_custom_postgresql_settings_are_treated_as_secret():
    secret = ["primary_conninfo", "archive_command", "ssl_passphrase_command", "app.pin", "cron.api_key"]
    public = ["work_mem", "password_encryption", "ssl_key_file", "cron.database_name"]
    assert [name for name in secret + public if may_be_secret(name, ["cron"])] == secret
