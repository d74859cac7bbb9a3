"""Swapping databases by renaming them while clients are connected: downtime, blockers and recovery."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from django.db.models.functions import Now
from psycopg import sql

from jobs.models import BackupJob, Database, QueuedJob, RestoreJob
from jobs.services import ServiceError
from jobs.target import commit, create, destination, maintenance, swap
from jobs.target.lock import TargetLock
from jobs.target.names import is_temporary_name, temporary_database_name
from jobs.undo.operations import delete_job, drop_expired, undo
from jobs.undo.reconcile import reconcile_finished_jobs
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from tests import servers
from tests.jobs.backup.conftest import Source, in_a_thread
from tests.jobs.restore.clients import Clients
from tests.jobs.restore.conftest import Restores, completed, databases, number, stray
from tests.proxy import Proxy
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

MOST_SECONDS = 2.0
# 20 MB, of which nothing is written or copied in the swap.
OLD = """
CREATE TABLE orders AS SELECT -n AS n, repeat(md5(n::text), 100) AS text FROM generate_series(1, 30) AS n;
CREATE UNLOGGED TABLE ballast AS SELECT n, repeat('x', 1900) AS text FROM generate_series(1, 10000) AS n;
"""
WHICH = "SELECT min(n) FROM orders"
BEFORE, AFTER = -30, 1


@pytest.fixture
def backup(restores: Restores, shop: Source) -> BackupJob:
    return restores.backups.take(shop.url, {}, name="shop")


def oid(server: servers.TestServer, name: str) -> int:
    found: int = number(server, "postgres", f"SELECT oid FROM pg_database WHERE datname = '{name}'")
    return found


def test_replace_and_undo_of_a_database_in_use_cause_at_most_two_seconds_of_downtime(
    restores: Restores, backup: BackupJob
) -> None:
    server = servers.get(17)
    name = restores.target(server, OLD)
    before = oid(server, name)
    job = restores.order(restores.at(server, name), backup, "replace", name)
    with Clients(server, name, WHICH) as clients:
        row = completed(restores.finish(job))
        clients.wait_for(AFTER)
        replaced = clients.longest_gap
        clients.forget()
        undo(row, by=row.user)
        clients.wait_for(BEFORE)
    print(
        f"\nreplace: away for {replaced:.2f} s; undo: away for {clients.longest_gap:.2f} s; "
        f"clients were sent away {clients.sent_away} times"
    )
    assert max(replaced, clients.longest_gap) <= MOST_SECONDS
    assert oid(server, name) == before, "Undo renames the database and copies nothing"
    assert all(seen == [BEFORE, AFTER, BEFORE] for seen in clients.answers), "never back and forth"


def test_swap_fails_naming_a_session_it_cannot_terminate_and_disconnects_no_others(
    restores: Restores, backup: BackupJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(swap, "BLOCKER_WAIT_SECONDS", 1)
    server = servers.get(17)
    name = restores.target(server, OLD)
    before = oid(server, name)
    job = restores.order(restores.at(server, name), backup, "replace", name)
    with (
        psycopg.connect(server.superuser_url(name), application_name="nightly report") as stubborn,
        Clients(server, name, WHICH) as clients,
    ):
        row = restores.finish(job)
        assert stubborn.execute("SELECT 1").fetchone()
    assert row.status == "failed"
    assert "cannot be renamed" in (row.error or "")
    assert "nightly report as postgres" in (row.error or "")
    assert "The target is unchanged" in (row.error or "")
    assert (oid(server, name), stray(server)) == (before, set())
    assert (row.kept_name, row.landed_oid, row.temporary_name) == (None, None, None)
    assert all(seen == [BEFORE] for seen in clients.answers)
    assert clients.sent_away == 0
    assert clients.longest_gap <= MOST_SECONDS


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[Proxy]:
    """A proxy that drops the server's reply to the COMMIT of the swap."""
    rename = swap._rename
    with Proxy(("127.0.0.1", servers.get(17).port)) as lossy:

        def unanswered(session: Any, step: swap.Rename) -> None:
            rename(session, step)
            if is_temporary_name(step.old):  # This is the last step, after the sequences have advanced.
                lossy.lose_answer(b"COMMIT")

        monkeypatch.setattr(swap, "_rename", unanswered)
        yield lossy


def behind(proxy: Proxy, restores: Restores, server: servers.TestServer, name: str) -> Database:
    url = server.url(name, servers.RESTORER).replace(f":{server.port}/", f":{proxy.port}/")
    return restores.backups.register(url)


def test_replace_completes_when_the_reply_to_the_swaps_commit_is_lost(
    restores: Restores, backup: BackupJob, proxy: Proxy
) -> None:
    server = servers.get(17)
    name = restores.target(server, OLD)
    row = completed(restores.take(behind(proxy, restores, server, name), backup, "replace", name))
    assert proxy.lost.is_set()
    assert number(server, name, WHICH) == AFTER
    assert number(server, row.kept_name or "", WHICH) == BEFORE
    assert not stray(server)


def test_unknown_swap_outcome_is_reconciled_once_the_server_is_reachable_again(
    restores: Restores, backup: BackupJob, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commit, "CONNECT_ATTEMPTS", 1)
    server = servers.get(17)
    name = restores.target(server, OLD)

    proxy.when_lost = proxy.refuse
    row = restores.take(behind(proxy, restores, server, name), backup, "replace", name)
    assert row.status == "failed"
    assert "either the previous database or the restored one" in (row.error or "")
    in_a_thread(reconcile_finished_jobs)
    assert RestoreJob.objects.get(id=row.id).temporary_name, "nobody can tell yet"
    proxy.heal()
    in_a_thread(reconcile_finished_jobs)
    row.refresh_from_db()
    assert f'"{name}" is the restored database' in (row.error or "")
    assert QueuedJob.objects.get(id=row.id).last_error == row.error
    assert (row.temporary_name, number(server, name, WHICH)) == (None, AFTER)
    before = {"kept_name": row.kept_name, "kept_oid": row.kept_oid, "landed_oid": row.landed_oid}
    undo(row, by=row.user)
    assert number(server, name, WHICH) == BEFORE
    aside = row.kept_name
    RestoreJob.objects.filter(id=row.id).update(**before, undone_at=None)
    row.refresh_from_db()
    undo(row, by=row.user)
    assert (row.kept_name, number(server, name, WHICH)) == (aside, BEFORE), "it had been done"


def test_swap_that_fails_to_connect_records_no_previous_database_and_changes_nothing(
    restores: Restores, backup: BackupJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The job records the previous database, and then the server refuses the connection for the swap."""
    server, really = servers.get(17), swap.swap_databases
    name = restores.target(server, OLD)
    with Proxy(("127.0.0.1", server.port)) as line:

        def alone(*arguments: Any) -> None:
            line.refuse_new()
            really(*arguments)

        monkeypatch.setattr(swap, "swap_databases", alone)
        row = restores.take(behind(line, restores, server, name), backup, "replace", name)
    assert row.status == "failed"
    assert (row.kept_name, row.kept_oid, row.landed_oid) == (None, None, None)
    assert (number(server, name, WHICH), stray(server)) == (BEFORE, set())


def test_connection_loss_during_create_database_leaves_no_temporary_database(
    restores: Restores, backup: BackupJob
) -> None:
    """The server continues CREATE DATABASE after the disconnect, and the database is not visible yet."""
    server = servers.get(17)
    name = restores.target(server, OLD)
    with Proxy(("127.0.0.1", server.port)) as line, psycopg.connect(server.superuser_url()) as other:
        job = restores.order(behind(line, restores, server, name), backup, "replace", name)

        def under_way(word: str) -> bool:
            ours = f"state = 'active' AND application_name = 'pgbr/{job}' AND query LIKE '{word} DATABASE%'"
            return bool(number(server, "postgres", f"SELECT count(*) FROM pg_stat_activity WHERE {ours}"))

        def cut_off() -> None:
            until(lambda: under_way("CREATE"), "it is being made")
            line.cut()
            until(lambda: under_way("DROP"), "it is being dropped")
            other.rollback()

        other.execute("LOCK TABLE pg_database IN SHARE MODE")
        cut = threading.Thread(target=cut_off)
        cut.start()
        row = restores.finish(job)
        cut.join()
        until(lambda: not under_way("CREATE"), "nothing is being made any more")
    assert (row.status, row.temporary_name, stray(server)) == ("failed", None, set())


def test_a_temporary_database_left_by_a_job_that_is_over_is_dropped(
    restores: Restores, backup: BackupJob
) -> None:
    server = servers.get(17)
    name = restores.target(server, OLD)
    row = completed(restores.take(restores.at(server, name), backup, "replace", name))
    left = temporary_database_name(row.id, uuid.uuid4())
    server.create_database(left, servers.RESTORER)
    RestoreJob.objects.filter(id=row.id).update(temporary_name=left, kept_name=None)
    row.refresh_from_db()
    with pytest.raises(ServiceError, match="may have left"):
        delete_job(row, by=row.user)
    in_a_thread(reconcile_finished_jobs)
    assert left not in databases(server)
    assert RestoreJob.objects.get(id=row.id).temporary_name is None


@pytest.mark.parametrize("is_swapped", [False, True])
def test_cleanup_is_complete_if_the_server_returns_only_after_refusing_the_maintenance_session(
    restores, backup, monkeypatch, is_swapped
):
    server = servers.get(17)
    name = restores.target(server, "CREATE TABLE orders AS SELECT -30 AS n")
    connect = maintenance.connect_maintenance
    with Proxy(("127.0.0.1", server.port)) as line:

        def connect_during_outage(*arguments):
            line.refuse()
            try:
                return connect(*arguments)
            finally:
                line.heal()

        row = completed(restores.take(behind(line, restores, server, name), backup, "replace", name))
        left = temporary_database_name(row.id, uuid.uuid4())
        RestoreJob.objects.update(status="failed", temporary_name=left)
        if not is_swapped:
            server.create_database(left, servers.RESTORER)
            RestoreJob.objects.update(**destination.NO_SWAP_COLUMNS)
        with monkeypatch.context() as patch:
            patch.setattr(maintenance, "connect_maintenance", connect_during_outage)
            in_a_thread(reconcile_finished_jobs)
        in_a_thread(reconcile_finished_jobs)

        assert left not in databases(server)
        if is_swapped:
            undo(RestoreJob.objects.get(), by=row.user)
            assert number(server, name, WHICH) == BEFORE


def test_expired_previous_database_is_dropped_but_not_another_with_the_same_name(
    restores: Restores, backup: BackupJob
) -> None:
    server = servers.get(17)
    rows = []
    for _ in range(2):
        name = restores.target(server, "CREATE TABLE orders (n int)")
        rows.append(completed(restores.take(restores.at(server, name), backup, "replace", name)))
    expired, swapped = rows
    rename = sql.SQL("ALTER DATABASE {} RENAME TO {}")
    kept, aside = swapped.kept_name or "", f"{swapped.kept_name}_mine"
    server.execute(rename.format(sql.Identifier(kept), sql.Identifier(aside)))
    server.create_database(kept)
    in_a_thread(drop_expired)
    assert {expired.kept_name, kept, aside} <= databases(server)
    RestoreJob.objects.update(kept_until=Now())
    in_a_thread(drop_expired)
    assert {expired.kept_name, kept, aside} & databases(server) == {kept, aside}
    for row in rows:
        row.refresh_from_db()
    assert (expired.kept_name, expired.kept_oid, expired.kept_until) == (None, None, None)
    assert swapped.kept_name == kept


def test_new_database_stays_droppable_when_the_role_does_not_inherit_from_the_owner() -> None:
    server, token = servers.get(17), uuid.uuid4().hex[:8]
    owner, login, name = f"owner {token}", f"login {token}", f"lent {token}"
    with psycopg.connect(server.superuser_url(), autocommit=True) as root:
        root.execute(f'CREATE ROLE "{owner}"')
        root.execute(f"""CREATE ROLE "{login}" LOGIN CREATEDB PASSWORD 'secret'""")
        root.execute(f'GRANT "{owner}" TO "{login}" WITH INHERIT FALSE, SET TRUE')
        try:
            with psycopg.connect(server.url("postgres", login, "secret"), autocommit=True) as session:
                (told,) = create.create_database(session, name, create.DatabaseProperties(), owner)
                assert "does not inherit" in told
                create.drop_database(session, name)
            assert name not in databases(server)
        finally:
            server.drop_database(name)
            root.execute(f'DROP ROLE "{login}", "{owner}"')


def test_job_that_lost_its_target_lock_terminates_no_sessions_and_kills_its_program(
    restores: Restores,
) -> None:
    server = servers.get(17)
    name = restores.target(server)
    with (
        psycopg.connect(server.superuser_url(), autocommit=True) as root,
        psycopg.connect(server.superuser_url(), autocommit=True) as holder,
        psycopg.connect(server.url(name), autocommit=True) as client,
    ):
        root.execute("SELECT pg_terminate_backend(%s, 5000)", [holder.info.backend_pid])

        def another() -> Session:
            return psycopg.connect(server.superuser_url(), autocommit=True)

        with pytest.raises(psycopg.OperationalError):
            swap.swap_databases(holder, [swap.Rename(name, f"{name} moved", oid(server, name))], another)
        assert client.execute("SELECT 1").fetchone()
    hold = TargetLock(Conninfo.parse(server.url(name)), name, Path(), uuid.uuid4())
    hold.lost = True
    killed: list[bool] = []
    with hold.kill_on_loss(lambda: killed.append(True)):
        assert killed
