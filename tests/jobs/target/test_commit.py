"""Whatever happens to a COMMIT or its reply, a job or request reports what the server did."""

from functools import partial

import psycopg
import pytest
from django.db import connection
from psycopg import sql

from jobs.connections.conninfo import conninfo_for
from jobs.databases.editing import DatabaseChange
from jobs.errors import Conflict, ServiceError
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import ActivityEvent, Database
from jobs.pitr.setup.connection_changes import save_database
from jobs.repair.engine import running
from jobs.runtime.control import JobControl, Stop
from jobs.switch_over.operations import switch_over
from jobs.target import commit
from jobs.target.commit import CommitUnknown, confirmed_commit
from jobs.target.tables.transaction import Transaction
from jobs.undo.operations import redo, undo
from jobs.undo.reconcile import reconcile_finished_jobs
from pgbr.util.threads import in_background
from tests import servers
from tests.commit_proxy import CommitProxy
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import folder as folder
from tests.jobs.backup.conftest import tool_folders as tool_folders
from tests.jobs.repair.ordering import IDS
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.restore.conftest import completed, number, stray
from tests.jobs.restore.conftest import restores as restores
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

DAMAGED, REPAIRED = [1, 4, 5, 6], [1, 2, 3, 4, 5, 6]
ORDERS = "CREATE TABLE orders AS SELECT generate_series(1, 5) AS n"
COUNT = "SELECT count(*) FROM orders"
DEFERRED_VIOLATION = """
CREATE TEMPORARY TABLE twice (n int UNIQUE DEFERRABLE); SET CONSTRAINTS ALL DEFERRED;
INSERT INTO twice VALUES (1), (1)
"""
WAITS_FOR_STANDBY = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
ASKS_FOR_STATUS = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'asking'"


@pytest.fixture
def proxy():
    with CommitProxy(servers.get(17).port) as started:
        yield started


@pytest.fixture
def shop(backed_up, proxy):
    change = DatabaseChange(backed_up.database, {"url": proxy.address(backed_up.url)}, by=backed_up.user)
    save_database(change)
    return backed_up


def cut_everything_at_the_reply(proxy):
    """The lock's sessions are cut too."""
    proxy.lost.clear()
    proxy.fault, proxy.when_lost = proxy.lose_reply, proxy.cut


def audited(action):
    return list(ActivityEvent.objects.filter(action=action).values_list("detail", flat=True))


def test_repair_undo_and_redo_succeed_although_their_replies_are_lost(shop, proxy):
    cut_everything_at_the_reply(proxy)
    row = shop.repair()
    assert proxy.lost.is_set()
    assert shop.run(IDS) == REPAIRED
    for action, expected in ((undo, DAMAGED), (redo, REPAIRED)):
        cut_everything_at_the_reply(proxy)
        action(row, by=shop.user)
        row.refresh_from_db()
        assert proxy.lost.is_set()
        assert shop.run(IDS) == expected
        assert not row.changing
        assert len(audited(action.__name__)) == 1


def test_repair_whose_commit_never_arrives_changes_nothing_and_releases_its_locks(shop, proxy):
    proxy.fault = proxy.lose_commit
    row = shop.repair("failed")
    assert "Nothing was changed" in row.error
    assert row.temporary_name is None
    shop.run("BEGIN; LOCK orders NOWAIT; COMMIT")
    assert shop.run(IDS) == DAMAGED


def test_error_at_commit_is_reported_as_that_error(backed_up, monkeypatch):
    prepare = running.prepare_changes

    def prepare_a_violation(session, *arguments):
        prepared = prepare(session, *arguments)
        session.execute(DEFERRED_VIOLATION)
        return prepared

    monkeypatch.setattr(running, "prepare_changes", prepare_a_violation)
    row = backed_up.repair("failed")
    assert "twice_n_key" in row.error
    assert "Nothing was changed" in row.error
    assert "connection" not in row.error
    assert backed_up.run(IDS) == DAMAGED


def test_unreachable_server_leaves_the_outcome_open(shop, proxy, monkeypatch):
    monkeypatch.setattr(commit, "CONNECT_ATTEMPTS", 1)
    monkeypatch.setattr(commit, "RETRY_SECONDS", 0)
    proxy.fault, proxy.when_lost = proxy.lose_reply, proxy.refuse
    row = shop.repair("failed")
    assert "either fully repaired or unchanged" in row.error
    proxy.heal()
    with pytest.raises(Conflict, match="not known yet"):
        undo(row, by=shop.user)
    reconcile_finished_jobs()
    row.refresh_from_db()

    proxy.fault, proxy.when_lost = proxy.lose_reply, proxy.refuse
    with pytest.raises(ServiceError, match="Either all of the rows were changed or none"):
        undo(row, by=shop.user)
    assert shop.run(IDS) == DAMAGED
    assert [detail["outcome"] for detail in audited("undo")] == ["unknown"]


@pytest.mark.parametrize(
    ("mode", "flags"), [("replace", {}), ("existing", {"tables": ["orders"]})], ids=["swap", "table"]
)
def test_restore_and_its_undo_succeed_although_their_replies_are_lost(restores, proxy, mode, flags):
    server = servers.get(17)
    name = restores.target(server, ORDERS)
    url = server.superuser_url(name)
    backup = restores.backups.take(url, {})
    server.execute(sql.SQL("DELETE FROM orders WHERE n > 2"), name)
    cut_everything_at_the_reply(proxy)
    row = completed(restores.take(restores.backups.register(proxy.address(url)), backup, mode, name, flags))
    assert proxy.lost.is_set()
    assert number(server, name, COUNT) == 5
    assert not [warning for warning in row.warnings if "failed" in warning]
    assert row.temporary_name is None

    cut_everything_at_the_reply(proxy)
    undo(row, by=row.user)
    assert proxy.lost.is_set()
    assert number(server, name, COUNT) == 2
    assert not stray(server)


@pytest.mark.parametrize("arrives", [True, False])
def test_script_in_one_transaction_reports_whether_it_was_committed(restores, proxy, arrives):
    server = servers.get(17)
    name = restores.target(server, ORDERS)
    script = restores.upload(
        b"SET client_encoding = SQL_ASCII;\nINSERT INTO orders VALUES (6);\n", "more.sql"
    )
    cut_everything_at_the_reply(proxy)
    if not arrives:
        proxy.fault = proxy.lose_commit
    row = restores.take(restores.backups.register(proxy.address(server.url(name))), script, "existing", name)
    assert proxy.lost.is_set()
    assert number(server, name, COUNT) == (6 if arrives else 5)
    assert row.status == ("completed" if arrives else "failed"), row.error
    assert arrives or "The target is unchanged" in row.error


def test_migration_and_switch_over_succeed_although_their_replies_are_lost(restores, proxy, monkeypatch):
    server, name = servers.get(17), restores.name()
    source = restores.backups.register(server.url(restores.target(server, ORDERS)), name="shop")
    restores.made.append((server, name))
    target = restores.backups.register(proxy.address(server.superuser_url(name)))
    cut_everything_at_the_reply(proxy)
    row = completed(restores.migrate(MigrationOrder(source, target, "new", name)))
    assert proxy.lost.is_set()
    assert number(server, name, COUNT) == 5

    with CommitProxy(int(connection.settings_dict["PORT"])) as metadata, monkeypatch.context() as patch:
        connection.close()
        patch.setitem(connection.settings_dict, "HOST", "127.0.0.1")
        patch.setitem(connection.settings_dict, "PORT", metadata.port)
        metadata.fault = metadata.lose_reply
        switch_over(row.pk, by=row.user, ignore_writes=True)
        connection.close()
    assert metadata.lost.is_set()
    assert conninfo_for(Database.objects.get(name="shop")).dbname == name
    assert len(audited("switch over")) == 1


@pytest.fixture
def private():
    server = servers.private(17)
    server.execute(sql.SQL("CREATE TABLE orders (n int)"))
    yield server
    servers.discard(server)


def insert(server, proxy, control, evidence=None):
    url = proxy.address(server.superuser_url())
    reconnect = partial(psycopg.connect, url, autocommit=True, application_name="asking")
    with psycopg.connect(url, options="-c synchronous_commit=on") as session:
        session.execute("INSERT INTO orders VALUES (1)")
        with confirmed_commit(session, reconnect, control, "Check it.", evidence):
            session.commit()


def set_standby(server, name):
    server.execute(sql.SQL("ALTER SYSTEM SET synchronous_standby_names = {}").format(name))
    server.execute(sql.SQL("SELECT pg_reload_conf()"))


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_commit_that_waits_for_a_synchronous_standby_is_awaited(private, is_cancelled):
    set_standby(private, "absent")
    private.stop("fast")
    private.start()
    control = JobControl()
    with CommitProxy(private.port) as proxy:
        proxy.fault = proxy.cut_after_sending
        inserting = in_background(partial(insert, private, proxy, control))
        until(lambda: number(private, "postgres", WAITS_FOR_STANDBY), "the commit waits")
        until(lambda: number(private, "postgres", ASKS_FOR_STATUS), "pgbr asks for its status")
        assert not inserting.done()
        if is_cancelled:
            control.stop(Stop.CANCEL)
            assert isinstance(inserting.exception(60), CommitUnknown)
        else:
            set_standby(private, "")
            inserting.result(60)
            assert number(private, "postgres", COUNT) == 1


@pytest.mark.parametrize("has_evidence", [False, True])
def test_status_is_not_trusted_after_a_restart(private, has_evidence):
    def restart():
        private.stop()
        private.start()

    def has_row(session):
        return session.execute(COUNT).fetchone() == (1,)

    with CommitProxy(private.port) as proxy:
        proxy.fault, proxy.when_lost = proxy.lose_reply, restart
        inserting = in_background(partial(insert, private, proxy, JobControl(), has_evidence and has_row))
        error = inserting.exception(60)
    assert error is None if has_evidence else isinstance(error, CommitUnknown)
    assert number(private, "postgres", COUNT) == 1


@pytest.mark.parametrize("skips_owners", [False, True])
def test_committed_table_restore_is_recorded_if_the_server_then_refuses_connections(
    restores, proxy, monkeypatch, skips_owners
):
    server, commit_tables = servers.get(17), Transaction.commit
    name = restores.target(server, ORDERS)
    url = server.superuser_url(name)
    backup = restores.backups.take(url, {})
    server.execute(sql.SQL("DROP TABLE orders" if skips_owners else "DELETE FROM orders"), name)

    def commit_and_refuse(*arguments):
        commit_tables(*arguments)
        proxy.refuse()

    cut_everything_at_the_reply(proxy)
    database = restores.backups.register(proxy.address(url))
    flags = {"tables": ["orders"], "skip_unavailable_owners": skips_owners}
    with monkeypatch.context() as patch:
        patch.setattr(Transaction, "commit", commit_and_refuse)
        row = restores.take(database, backup, "existing", name, flags)
    assert number(server, name, COUNT) == 5
    assert not row.error
    assert row.kept_name
    assert "ANALYZE" in " ".join(row.warnings)
    assert ("owners" in " ".join(row.warnings)) is skips_owners
