"""Base backups, the monitor and the name lookup depend on no database, and do not repeat refused logins."""

import re
import threading
from datetime import timedelta

import psycopg
import pytest

from dashboard.health.pitr_problems import problems_of
from jobs.backup.sink import Sink
from jobs.databases.registration import register
from jobs.models import PitrServer, RecoveryPoint
from jobs.models.pitr import CatalogNames, WalGap
from jobs.pitr.points import catalog_names, recovery_points
from jobs.pitr.source import logins, slot
from jobs.pitr.streaming import monitor
from jobs.pitr.windows import windows_of
from pgbr.postgres.versions import format_version
from pgbr.postgres.wal import catalog
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.streamed import run, slot_state, stored
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

HBA = """
local all all trust
host all postgres 127.0.0.1/32 scram-sha-256
host replication app 127.0.0.1/32 scram-sha-256
host {} app 127.0.0.1/32 scram-sha-256
"""


@pytest.fixture(autouse=True)
def short_margins(monkeypatch):
    monkeypatch.setattr(monitor, "COMMIT_MARGIN", timedelta(0))
    monkeypatch.setattr(monitor, "FLUSH_MARGIN", timedelta(0))
    monkeypatch.setattr(recovery_points, "READ_SECONDS", 600)
    monkeypatch.setattr(catalog, "CONNECT_SECONDS", 60)
    monkeypatch.setattr(logins, "FIRST_RETRY_SECONDS", 3600)
    monkeypatch.setattr(catalog_names, "RETRY_SECONDS", 0)
    monkeypatch.setattr(catalog_names, "REFRESH_SECONDS", 0)


def admin(source, *statements):
    with psycopg.connect(source.superuser_url("template1"), autocommit=True) as conn:
        return [conn.execute(statement) for statement in statements][-1]


def admit_only(source, databases):
    loaded = "SELECT pg_conf_load_time()"
    before = admin(source, loaded).fetchone()
    (source.cluster.data / "pg_hba.conf").write_text(HBA.format(databases))
    admin(source, "SELECT pg_reload_conf()")
    until(lambda: admin(source, loaded).fetchone() != before, "the reload")


def refused(source):
    """Return the database of each failed login in the server's log."""
    log = "".join(path.read_text() for path in source.cluster.log.glob("*.log"))
    return sorted(re.findall(r'FATAL: .*database "(\w+)"', log))


def back_up(server):
    backup = base_backups.start(server).result()
    assert backup.status == "completed", backup.error
    return backup


def work(source, server):
    """Do what a restarted worker does, with a new connection in between."""
    with streaming(server) as streamer:
        for _ in range(2):
            admin(source, "CREATE TABLE scratch (); DROP TABLE scratch")
            streamer.catch_up()
            streamer.receiver.close()
    back_up(server)


@pytest.mark.parametrize("barrier", ["pg_hba.conf", "CONNECT"])
def test_pitr_does_not_repeat_a_refused_login_and_connects_through_another_database(
    source, shop, superuser, barrier
):
    for name in ("crm", "wiki"):
        source.create_database(name)
    if barrier == "CONNECT":
        admin(source, "ALTER DATABASE wiki OWNER TO postgres")
        admin(source, "REVOKE CONNECT ON DATABASE postgres, template1, wiki FROM PUBLIC")
    else:
        admit_only(source, "shop,crm")
    server = protect(shop, superuser)
    work(source, server)
    first = [] if barrier == "CONNECT" else ["postgres", "wiki"]
    assert refused(source) == first

    admin(source, "DROP DATABASE shop")
    work(source, server)
    assert refused(source) == sorted({*first, "postgres", "shop"})
    assert RecoveryPoint.objects.filter(kind="drop_database", database_name="shop").exists()

    if barrier == "CONNECT":
        admin(source, "GRANT CONNECT ON DATABASE wiki TO app")
    else:
        admit_only(source, "all")
    with streaming(server) as streamer:
        read = CatalogNames.objects.filter(database_name="wiki").exclude(read_at=None)
        until(lambda: streamer.step() and read.exists(), "the names in wiki are read")


@pytest.mark.parametrize(("major", "name"), [(14, "shop"), (18, "postgres")])
def test_pitr_continues_when_the_only_accessible_database_is_dropped_in_a_base_backup(
    make_source, superuser, monkeypatch, major, name
):
    source = make_source(major)
    admin(source, "ALTER SYSTEM SET wal_keep_size = '1GB'")
    admit_only(source, name)
    server = protect(register(superuser, "shop", source.url(name), by=superuser), superuser)
    with streaming(server) as streamer:
        streamer.catch_up()

    reached, released, write = threading.Event(), threading.Event(), Sink.write

    def held(sink, data):
        reached.set()
        released.wait(1)  # Only slow down: DROP DATABASE waits for a WAL sender whose socket is full.
        return write(sink, data)

    with monkeypatch.context() as patch:
        patch.setattr(Sink, "write", held)
        patch.setattr("jobs.pitr.base_backup.archive.FRAME_BYTES", 2**20)
        running = base_backups.start(server)
        try:
            assert reached.wait(60)
            admin(source, f"DROP DATABASE {name}")
        finally:
            released.set()
        assert running.result().status == "completed", running.result().error

    def state():
        with psycopg.connect(source.superuser_url("template1")) as conn:
            return slot.state(conn, server.slot_name)

    backup = back_up(server)
    before_update = {"server_version": f"{major}.0", "server_version_num": f"{major}0000"}
    PitrServer.objects.update(source_settings=PitrServer.objects.get().source_settings | before_update)
    with streaming(server) as streamer:
        end = streamer.catch_up()
        assert PitrServer.objects.get().server_version == format_version(source.version)
        assert windows_of(server)[0].start < backup.base.consistent_at < end <= windows_of(server)[0].end

        def follows():
            admin(source, "SELECT pg_logical_emit_message(true, 'test', 'x')")
            return streamer.step() and backup.base.end_lsn < state().restart_lsn <= stored(server)[-1].end_lsn

        until(follows, "the slot advances")
        admin(source, f"SELECT pg_drop_replication_slot('{server.slot_name}')")
        until(lambda: streamer.step() and state(), "the slot is created again")
        assert len(refused(source)) == len(set(refused(source)))
        assert not problems_of(server)

        # A confirmation from pgbr must never stand in for a synchronous standby's.
        admin(source, "ALTER ROLE postgres SET synchronous_commit = local")
        admin(source, "ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
        until(lambda: admin(source, "SHOW synchronous_standby_names").fetchone() == ("*",), "the reload")
        before = state().restart_lsn
        admin(source, f"CREATE DATABASE {name} OWNER app TEMPLATE template0")
        streamer.catch_up()
        assert state().restart_lsn == before

        monkeypatch.setattr(logins, "FIRST_RETRY_SECONDS", 0)
        streamer.catch_up()
        assert state().restart_lsn > before
    assert not WalGap.objects.exists()


def test_pitr_monitor_reports_no_error_when_its_session_is_terminated(source, shop, superuser, monkeypatch):
    with streaming(protect(shop, superuser)) as streamer:
        streamer.catch_up()
        evict = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'pgbr'"
        monkeypatch.setattr(monitor, "check_wal_level", lambda _: run(source, evict))
        streamer.monitor.step()
        streamer.server.refresh_from_db()
        assert (streamer.server.error, streamer.server.session_database) == ("", "postgres")
        assert slot_state(source, streamer.server)
