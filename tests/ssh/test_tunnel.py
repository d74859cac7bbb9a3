"""Connections and jobs through a real sshd, to a server that requires TLS."""

from __future__ import annotations

import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest

from dashboard.health.doctor.connectivity import check_ssh_client
from jobs.connections.conninfo import conninfo_for
from jobs.databases import discovery
from jobs.databases.registration import check_connection, register
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob, Database, RestoreJob
from jobs.pitr.source import slot
from jobs.pitr.streaming import monitor
from jobs.runtime import scratch
from jobs.runtime.finding import Level
from jobs.switch_over.operations import switch_over
from pgbr.postgres.client.connection.tunnel import Tunnel
from pgbr.postgres.client.errors import ConnectionFailed, InvalidConninfo, TunnelFailed
from pgbr.postgres.servers.free_port import free_port
from pgbr.util.ssh.keys import authorized_keys_line, generate_private_key
from tests import servers
from tests.jobs.pitr import sources
from tests.jobs.pitr.streamed import assert_continuous, commit
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.restore.conftest import Restores, completed, number
from tests.pgbr.postgres.client.connection.certificates import Authority
from tests.pgbr.postgres.conftest import toolset
from tests.processes import descriptors, kill
from tests.sshd import Sshd, running_sshd
from tests.waiting import until
from tests.workers import database_url, descendants

pytestmark = pytest.mark.slow

NAME = "localhost"  # The only host name in the server's certificate.
AUTHORITY = Authority(NAME)
ORDERS = "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n"
COUNT = "SELECT count(*) FROM orders"
Add = Callable[..., Database]


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    with sources.started() as start:
        server = start(17)
        data = server.cluster.data
        certificate, key = AUTHORITY.issue(NAME)
        rules = "hostnossl all,replication app all reject\n" + (data / "pg_hba.conf").read_text()
        for name, text in {"server.crt": certificate, "server.key": key, "pg_hba.conf": rules}.items():
            (data / name).write_text(text)
            (data / name).chmod(0o600)
            os.chown(data / name, data.stat().st_uid, data.stat().st_gid)
        sources.configure(server, ssl="on")
        with psycopg.connect(server.url("shop")) as session:
            session.execute(ORDERS)
        yield server


@pytest.fixture
def add(restores: Restores, server: servers.TestServer, sshd: Sshd) -> Iterator[Add]:
    """Yield a function that registers a database with verify-full and a key restricted to its forward."""
    key, user = generate_private_key(), restores.backups.user
    sshd.authorize(authorized_keys_line(key, [(NAME, server.port)]))

    def add(dbname: str = "shop", *, url: str = "", owner=user, **changes: str) -> Database:
        tls = {"sslmode": "verify-full", "ca_certificate": AUTHORITY.pem}
        tunnel = {"ssh": sshd.address, "ssh_key": key, "ssh_host_key": sshd.host_key}
        url = url or server.url(dbname).replace("127.0.0.1", NAME)
        return register(owner, uuid4().hex[:8], url, by=owner, **(tls | tunnel | changes))

    yield add
    assert clients(sshd) == []
    assert restores.backups.scratch() == []


def clients(sshd: Sshd, parent: int = 0) -> list[int]:
    """Return the ssh processes that this test has started for a server."""
    return [pid for pid in descendants(parent or os.getpid()) if is_client(pid, sshd)]


def is_client(pid: int, sshd: Sshd) -> bool:
    with suppress(OSError):
        argv = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        return argv[0].endswith("/ssh") and str(sshd.port) in argv
    return False


def kill_clients(sshd: Sshd) -> None:
    assert clients(sshd)
    for pid in clients(sshd):
        kill(pid)


@contextmanager
def blocking_dumps(server: servers.TestServer) -> Iterator[Callable[[], object]]:
    """Lock a table, and yield a function that waits until pg_dump is blocked by that."""
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ^@ 'LOCK'"
    with psycopg.connect(server.superuser_url("shop")) as session:
        session.execute("LOCK orders")
        yield lambda: until(lambda: number(server, "postgres", waiting), "pg_dump waits for the lock")


@contextmanager
def closed_port() -> Iterator[int]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def test_backup_restore_and_migration_work_through_an_ssh_tunnel_with_verify_full(
    add: Add, restores: Restores, server, sshd
) -> None:
    shop = add()
    Database.objects.update(max_parallel=2)
    assert check_connection(shop)["host"] == f"{NAME}:{server.port} via 127.0.0.1:{sshd.port}"
    backup = restores.backups.of(shop, {"format": "directory", "jobs": 2})
    restores.backups.assert_whole(backup)
    completed(restores.take(shop, backup, "new", "restored"))
    assert sshd.log.count("Accepted publickey") == 3
    completed(restores.migrate(MigrationOrder(shop, add("postgres"), "new", "migrated")))
    assert number(server, "restored", COUNT) == number(server, "migrated", COUNT) == 50


def test_tls_certificate_for_another_host_name_is_refused_through_an_ssh_tunnel(add: Add, server) -> None:
    # The certificate is valid for 127.0.0.1, where the tunnel listens.
    url = server.url("shop").replace("127.0.0.1", "db.invalid") + "?hostaddr=127.0.0.1"
    with running_sshd() as other:
        shop = add(url=url, ssh=other.address, ssh_key=other.private_key, ssh_host_key=other.host_key)
        with pytest.raises(ConnectionFailed, match=r'does not match host name "db\.invalid"'):
            check_connection(shop)


def test_discovered_databases_keep_the_tunnel(add: Add, user) -> None:
    shop = add()
    assert "shop" in [found.name for found in discovery.discover(shop, by=user)]
    (row,) = discovery.register_discovered(shop, ["postgres"], by=user)
    assert " via " in check_connection(row)["host"]


def test_a_changed_host_key_fails_the_backup_before_a_login(add: Add, restores: Restores, sshd: Sshd) -> None:
    shop = add()
    sshd.replace_host_key()
    error = restores.backups.of(shop, {}).error
    assert error.startswith("The SSH tunnel could not be opened. The host key of the SSH server")
    assert sshd.user not in sshd.log


def test_errors_say_whether_ssh_or_postgresql_failed(add: Add, server, sshd: Sshd) -> None:
    with pytest.raises(TunnelFailed, match="rejected the key"):
        check_connection(add(ssh_key=generate_private_key()))
    with closed_port() as port:
        url = f"postgresql://app@127.0.0.1:{port}/shop"
        with pytest.raises(TunnelFailed, match=f"does not allow a tunnel to 127.0.0.1:{port}"):
            check_connection(add(url=url))
        with pytest.raises(TunnelFailed, match=r"cannot reach PostgreSQL at .*: Connection refused"):
            check_connection(add(url=url, ssh_key=sshd.private_key))
    with pytest.raises(ConnectionFailed, match=r"tunnel is open, but PostgreSQL failed .* does not exist"):
        check_connection(add("missing"))


def test_rejected_ssh_key_is_not_retried_for_a_fallback_database(add: Add, sshd: Sshd, monkeypatch) -> None:
    monkeypatch.setattr("pgbr.postgres.client.connection.tunnel.RETRY_SECONDS", 600)
    conninfo = conninfo_for(add(ssh_key=generate_private_key()))
    with pytest.raises(TunnelFailed, match="rejected the key"), slot.session(conninfo):
        pass
    assert sshd.log.count("Failed publickey") == 1


def test_the_metadata_database_is_recognized_through_a_tunnel(add: Add, sshd: Sshd) -> None:
    own = add(url=database_url(), sslmode="", ca_certificate="", ssh_key=sshd.private_key)
    with pytest.raises(InvalidConninfo, match="is the metadata database"):
        check_connection(own)


def test_protected_database_behind_a_tunnel_cannot_be_replaced_via_a_direct_url(
    add: Add, restores: Restores, server
) -> None:
    shop = add()
    backup = restores.backups.of(shop, {})
    Database.objects.update(protected=True)
    direct = restores.backups.register(server.url("shop"))
    assert "is protected" in restores.take(direct, backup, "replace", "shop").error


def test_tunnelled_backup_of_a_multi_host_url_skips_an_unreachable_host(
    add: Add, restores: Restores, server, sshd: Sshd
) -> None:
    with closed_port() as port:
        url = server.url("shop").replace("@", f"@127.0.0.1:{port},")
        restores.backups.assert_whole(restores.backups.of(add(url=url, ssh_key=sshd.private_key), {}))


def cause(row) -> str:
    """Return a job's error without the line about a lock, which appears only if the lock check has run."""
    return row.error.partition("\n")[2] if row.error.startswith("Blocked for ") else row.error


@pytest.mark.parametrize("end", [kill_clients, Sshd.drop_connections])
def test_a_lost_tunnel_fails_the_backup(add: Add, restores: Restores, server, sshd: Sshd, end) -> None:
    backups = restores.backups
    job_id = backups.order(add())
    with blocking_dumps(server) as wait:
        thread = backups.start()
        wait()
        end(sshd)
        thread.join(60)
    row = BackupJob.objects.get(id=job_id)
    assert row.status == "failed"
    assert cause(row).startswith(f"The SSH tunnel through 127.0.0.1:{sshd.port} was lost: "), row.error
    assert "Check its log" not in row.error
    assert backups.files() == set()


def test_a_lost_tunnel_leaves_the_target_of_a_restore_as_it_was(
    add: Add, restores: Restores, server, sshd: Sshd
) -> None:
    backup = restores.backups.of(add(), {})
    name = restores.target(server, "CREATE TABLE precious AS SELECT 7 AS n")
    job_id = restores.order(add(name), backup, "replace", name)
    started = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ^@ 'CREATE'"
    with psycopg.connect(server.superuser_url()) as session:
        session.execute("COMMENT ON DATABASE template0 IS 'blocks CREATE DATABASE'")
        thread = restores.run("restore")
        until(lambda: number(server, "postgres", started), "the restore creates its database")
        kill_clients(sshd)
        session.rollback()
    thread.join(60)
    row = RestoreJob.objects.get(id=job_id)
    assert cause(row).startswith("The SSH tunnel through"), row.error
    assert number(server, name, "SELECT n FROM precious") == 7
    completed(restores.take(add(name), backup, "replace", name))


def test_killed_worker_leaves_no_ssh_process_or_private_key_file(
    add: Add, restores: Restores, server, sshd: Sshd, start_worker
) -> None:
    shop = add()
    with blocking_dumps(server) as wait:
        restores.backups.order(shop)
        worker = start_worker(PGBR_PG_BIN=str(toolset(17).bin))
        wait()
        (pid,) = clients(sshd, worker.pid)
        argv = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        key_path = Path(argv[argv.index("-i") + 1])
        # The descriptor's number may have been reused since the login.
        assert key_path.parts[1] == "proc"
        assert not [target for target in descriptors(int(key_path.parts[2])) if "pgbr-ssh" in target]
        worker.signal(signal.SIGKILL, worker.python_pids())
        until(lambda: not is_client(pid, sshd), "ssh has exited")


def test_a_tunnel_outlives_the_thread_that_opened_it_and_keeps_its_port(add: Add, sshd: Sshd) -> None:
    conninfo = conninfo_for(add())
    with scratch.make_temporary_directory("test") as folder:
        thread = threading.Thread(target=conninfo.environment, args=(folder, "test"))
        thread.start()
        thread.join()
        with conninfo.connect(folder, "test") as session:
            port = session.info.port
        assert sshd.log.count("Accepted publickey") == 1
        kill_clients(sshd)
        until(lambda: not clients(sshd), "ssh has exited")
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", port))
        until(lambda: all(each.name != "ssh tunnel" for each in threading.enumerate()), "the loss is noticed")
        assert conninfo.environment(folder, "test")["PGPORT"] == str(port)


def test_ssh_tunnel_picks_another_local_port_when_its_port_is_in_use(server, sshd: Sshd) -> None:
    tunnel = Tunnel(sshd.login, [("127.0.0.1", str(server.port))])
    with socket.create_server(("127.0.0.1", 0)) as taken:
        tunnel.ports = [taken.getsockname()[1]]
        try:
            tunnel.open(15)
            assert tunnel.ports != [taken.getsockname()[1]]
        finally:
            tunnel.close()
    with pytest.raises(TunnelFailed, match="closed with its job"):
        tunnel.open(15)


def test_wal_streaming_reconnects_without_a_gap_after_the_ssh_tunnel_is_lost(
    add: Add, server, sshd: Sshd, superuser, monkeypatch
) -> None:
    monkeypatch.setattr(monitor, "COMMIT_MARGIN", timedelta(0))
    protected = protect(add(owner=superuser), superuser)
    assert protected.address == f"{NAME}:{server.port} via localhost:{sshd.port}"
    with streaming(protected) as streamer:
        streamer.catch_up()
        logins = sshd.log.count("Accepted publickey")
        commit(server)
        streamer.catch_up()
        assert sshd.log.count("Accepted publickey") == logins
        kill_clients(sshd)
        until(lambda: streamer.receiver.step() is None, "the receiver notices")
        assert "SSH tunnel" in streamer.progress.failure
        commit(server)
        streamer.catch_up()
    assert_continuous(protected)


def test_host_that_answered_is_known_through_a_tunnel_and_can_be_reached_alone(add: Add, server) -> None:
    url = server.url("shop").replace("127.0.0.1", f"{NAME}:{free_port()},{NAME}")
    conninfo = conninfo_for(add(url=url))
    with scratch.make_temporary_directory("session") as folder, conninfo.connect(folder, "tests") as conn:
        host = conninfo.host_reached(conn.info, folder)
    assert host == f"{NAME}:{server.port}"
    with slot.session(conninfo.split_hosts()[host]) as conn:
        assert conn.execute("SELECT inet_server_port()").fetchone() == (server.port,)


def test_doctor_checks_for_the_ssh_client_only_if_a_database_uses_a_tunnel(
    add: Add, monkeypatch, tmp_path
) -> None:
    assert list(check_ssh_client()) == []
    shop = add()
    assert [finding.level for finding in check_ssh_client()] == [Level.OK]
    monkeypatch.setenv("PATH", str(tmp_path))
    assert [finding.level for finding in check_ssh_client()] == [Level.FAILED]
    with pytest.raises(TunnelFailed, match="install openssh-client"):
        check_connection(shop)


def test_switch_over_takes_the_tunnel_and_tls_settings_of_the_target(restores: Restores, add: Add) -> None:
    direct, user, tunneled = servers.get(17), restores.backups.user, add()
    entry = restores.at(direct, restores.target(direct, ORDERS))
    back = restores.name()
    for target, name in ((tunneled, "switched"), (restores.at(direct, back), back)):
        row = completed(restores.migrate(MigrationOrder(entry, target, "new", name)))
        switch_over(row.pk, by=user)
        entry.refresh_from_db()
        assert conninfo_for(entry) == conninfo_for(target).replace_database(name)
        assert check_connection(entry)["dbname"] == name
    assert (entry.ssh, entry.sslmode, entry.ca_certificate) == ("", "", "")
