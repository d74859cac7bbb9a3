"""A restore that stops before its swap holds the loaded database, and accepting only swaps that in."""

import os
import signal
from datetime import timedelta
from multiprocessing import get_context

import psycopg
import pytest
from django.db import connections
from django.db.models import F
from django.urls import reverse

from jobs.history.rerun import rerun_job
from jobs.metadata.connections import close_shared_connection
from jobs.models import Database, RestoreJob
from jobs.restore import apply, held_swap
from jobs.restore.access_check import swapped
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.target import destination
from jobs.undo.operations import undo
from jobs.undo.reconcile import reconcile_finished_jobs
from pgbr.postgres.client.errors import QueryFailed
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import completed, number, stray
from tests.jobs.restore.encrypted import KEY
from tests.jobs.restore.encrypted import vault as vault
from tests.jobs.restore.test_access_check import follow
from tests.jobs.restore.test_access_check import server as server
from tests.jobs.restore.test_access_check import shop as shop
from tests.jobs.restore.test_access_risks import REVOKE, can_read, risks_of
from tests.jobs.restore.test_roles import run
from tests.jobs.restore.test_sequences import reap_dead_worker

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# The archive does not say who may use the schema public, so only the loaded database shows this risk.
LATER = "INSERT INTO orders DEFAULT VALUES; GRANT CREATE ON SCHEMA public TO stranger"
ORDERS = "SELECT count(*) FROM orders"


def oid_of(shop, name):
    return number(shop.server, "postgres", f"SELECT oid FROM pg_database WHERE datname = '{name}'")


def accept(cli, row, *names):
    return cli.restores.finish(rerun_job(row.pk, by=row.user, confirmed=True, accept=names))


def expire(row):
    RestoreJob.objects.filter(pk=row.pk).update(completed_at=F("completed_at") - timedelta(hours=24))


@pytest.fixture
def backup(cli, shop):
    made = cli.backup(shop)
    shop.execute(LATER)
    return made


@pytest.fixture
def stopped(cli, shop, backup):
    row = cli.run(backup, shop)
    assert (row.status, risks_of(row)) == ("failed", {"access-lost": False})
    return row


def test_stop_leaves_the_sessions_connected_and_the_loaded_database_closed(cli, shop, backup):
    with psycopg.connect(shop.server.superuser_url(shop.name)) as application:
        row = cli.run(backup, shop)
        assert application.execute(ORDERS).fetchone() == (1,)

    (name,) = stray(shop.server)
    with pytest.raises(psycopg.OperationalError, match="not currently accepting connections"):
        number(shop.server, name, ORDERS)
    assert f'"{name}" (' in row.error
    assert f"undo {row.pk} --drop" in row.error
    assert row.warnings == []


def test_accepting_swaps_the_held_database_in_with_the_latest_sequences_and_settings(cli, shop, stopped):
    loaded = oid_of(shop, stopped.held_name)
    shop.execute("INSERT INTO orders DEFAULT VALUES; CREATE TABLE later ()")
    shop.execute(f'ALTER DATABASE "{shop.name}" SET work_mem = 77')

    row = completed(accept(cli, stopped, "access-lost"))

    assert oid_of(shop, shop.name) == loaded
    assert number(shop.server, shop.name, ORDERS) == 0
    assert number(shop.server, shop.name, "SELECT nextval('orders_id_seq')") == 3
    assert number(shop.server, shop.name, "SHOW work_mem") == "77kB"
    assert "public.later" in row.warnings[0]
    assert 'GRANT CREATE ON SCHEMA "public" TO "stranger"' in row.warnings[-1]
    stopped.refresh_from_db()
    assert "held" not in stopped.error
    undo(row, by=row.user)
    assert number(shop.server, shop.name, ORDERS) == 2


def test_accepting_decides_every_risk_again(cli, shop, stopped):
    loaded = oid_of(shop, stopped.held_name)
    shop.execute(REVOKE)

    again = accept(cli, stopped, "access-lost")

    assert (again.status, risks_of(again)) == ("failed", {"access-lost": True, "access-gained": False})
    assert not can_read(shop, "web")
    assert stopped.held_name in again.error
    with pytest.raises(psycopg.OperationalError, match="not currently accepting connections"):
        number(shop.server, stopped.held_name, ORDERS)
    completed(accept(cli, again, "access-lost", "access-gained"))
    assert oid_of(shop, shop.name) == loaded


def test_earlier_risks_count_if_access_cannot_be_read_again(cli, shop, stopped, monkeypatch):
    def fail(_session):
        raise QueryFailed("A table is locked.")

    monkeypatch.setattr(swapped, "read_access", fail)
    assert "--accept access-lost" in accept(cli, stopped).error
    assert number(shop.server, shop.name, ORDERS) == 1
    completed(accept(cli, stopped, "access-lost"))
    assert number(shop.server, shop.name, ORDERS) == 0


def test_target_that_is_protected_meanwhile_is_not_swapped(cli, shop, stopped):
    job_id = rerun_job(stopped.pk, by=stopped.user, confirmed=True, accept=["access-lost"])
    Database.objects.update(protected=True)
    assert "is protected" in cli.restores.finish(job_id).error
    assert number(shop.server, shop.name, ORDERS) == 1


def test_only_the_same_source_and_options_use_the_held_database(cli, shop, backup, stopped):
    loaded = oid_of(shop, stopped.held_name)
    cli.succeeds(cli.backup(shop), shop)
    assert number(shop.server, shop.name, ORDERS) == 1
    cli.succeeds(backup, shop, "--accept=access-lost", "--no-comments")
    assert oid_of(shop, shop.name) != loaded
    cli.succeeds(backup, shop)
    assert oid_of(shop, shop.name) == loaded


def test_dashboard_accepts_without_the_private_key(cli, shop, vault, client, user):
    encrypted = cli.restores.backups.take(shop.server.superuser_url(shop.name), {}, vault)
    shop.execute(LATER)
    order = RestoreOrder(shop.registration, "replace", shop.name, backup=encrypted, keys=[KEY])
    row = cli.restores.finish(enqueue_restore(order, by=user))
    client.force_login(user)
    url = reverse("admin:jobs_restorejob_again", args=[row.pk])

    assert 'value="access-lost"' in client.get(url).text
    client.post(url, {"word": shop.name, "accept": "access-lost"})
    cli.restores.run("restore").join(120)

    assert number(shop.server, shop.name, ORDERS) == 0


def test_api_accepts(cli, shop, stopped, user):
    loaded = oid_of(shop, stopped.held_name)
    body = {"confirm": shop.name, "accept": ["access-lost"]}
    completed(cli.restores.finish(client_for(user).post(f"/jobs/{stopped.pk}/rerun", body).json()["id"]))
    assert oid_of(shop, shop.name) == loaded


@pytest.mark.parametrize("interface", ["command", "dashboard", "api", "upkeep"])
def test_held_database_is_dropped_on_request_or_after_a_day(cli, shop, stopped, client, user, interface):
    reconcile_finished_jobs()
    (name,) = stray(shop.server)

    if interface == "command":
        cli.call("undo_restore", str(stopped.pk), "--drop", "--yes", "--user", user.username)
    elif interface == "dashboard":
        client.force_login(user)
        url = reverse("admin:jobs_restorejob_drop", args=[stopped.pk])
        assert url in client.get(reverse("admin:jobs_restorejob_change", args=[stopped.pk])).text
        client.post(url, {"word": name})
    elif interface == "api":
        client_for(user).post(f"/jobs/{stopped.pk}/drop-previous", {"confirm": name})
    else:
        expire(stopped)
        reconcile_finished_jobs()

    assert stray(shop.server) == set()
    assert number(shop.server, shop.name, ORDERS) == 1
    completed(accept(cli, stopped, "access-lost"))
    assert number(shop.server, shop.name, ORDERS) == 0


def test_migration_holds_nothing(cli, shop):
    target = cli.target(None, shop.server, servers.SUPERUSER)
    cli.succeeds(shop, target, "--mode=new")
    target.execute(LATER)
    assert "access-lost" in cli.fails(shop, target, "--mode=replace")
    assert stray(shop.server) == set()


def kill_worker_after(cli, module, step):
    """Run the queued restore in a process that gets SIGKILL after `step`, and requeue the job."""
    run_step = getattr(module, step)

    def die_afterwards(*arguments):
        run_step(*arguments)
        os.kill(os.getpid(), signal.SIGKILL)

    def work():
        setattr(module, step, die_afterwards)
        cli.restores.run("restore").join()

    connections.close_all()
    close_shared_connection()
    worker = get_context("fork").Process(target=work)
    worker.start()
    worker.join(60)
    assert worker.exitcode == -signal.SIGKILL
    reap_dead_worker("tests")


def test_database_is_removed_after_its_worker_is_killed_while_holding_it(cli, shop, backup):
    job_id = cli.command(backup, shop, "--yes").objects[0]["id"]
    kill_worker_after(cli, apply, "hold_database")
    row = cli.restores.finish(job_id)
    assert stray(shop.server) == {row.held_name}

    expire(row)
    reconcile_finished_jobs()
    assert stray(shop.server) == set()


@pytest.mark.parametrize(("module", "step"), [(held_swap, "_decide"), (destination, "_swap")])
def test_accepting_survives_a_killed_worker(cli, shop, stopped, module, step):
    loaded = oid_of(shop, stopped.held_name)
    job_id = rerun_job(stopped.pk, by=stopped.user, confirmed=True, accept=["access-lost"])
    kill_worker_after(cli, module, step)

    row = completed(cli.restores.finish(job_id))
    expire(stopped)
    reconcile_finished_jobs()

    assert oid_of(shop, shop.name) == loaded
    assert number(shop.server, row.kept_name, ORDERS) == 1


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        ("NOT (id = 1 AND id = 2)", "(NOT id = 1) AND id = 2"),
        ("id || ' a' = '1 a'", "id || ' a' = '1a'"),
        ("(id / 2.0)::int = 1", "(id / 2.0)::numeric = 1"),
    ],
    ids=["parentheses", "literal", "cast"],
)
def test_policy_that_differs_only_slightly_must_be_accepted(cli, shop, earlier, later):
    shop.execute(f'ALTER POLICY "All" ON notes USING ({earlier})')
    backup = cli.backup(shop, format="plain")
    shop.execute(f'ALTER POLICY "All" ON notes USING ({later})')

    again = accept(cli, cli.run(backup, shop))

    assert run(shop.server, "TABLE notes", shop.name, "web") == []
    completed(accept(cli, again, "access-gained"))
    assert run(shop.server, "TABLE notes", shop.name, "web") == [1]


@pytest.mark.parametrize("cause", ["option", "later change"])
def test_routine_that_would_run_as_another_role_must_be_accepted(cli, shop, cause):
    limit = "ALTER FUNCTION who OWNER TO pg_monitor"
    shop.execute("CREATE FUNCTION who() RETURNS name SECURITY DEFINER RETURN current_user")
    if cause == "option":
        shop.execute(limit)
    backup = cli.backup(shop)
    shop.execute(limit)
    options = ["--no-owner", "--accept=access-lost"] if cause == "option" else []

    row = cli.run(backup, shop, *options)
    assert number(shop.server, shop.name, "SELECT who()") == "pg_monitor"
    again = accept(cli, row, "access-lost")
    assert number(shop.server, shop.name, "SELECT who()") == "pg_monitor"

    row = completed(accept(cli, again, "access-lost", "access-gained"))
    assert number(shop.server, shop.name, "SELECT who()") == servers.SUPERUSER
    follow(shop, row.warnings)
    assert number(shop.server, shop.name, "SELECT who()") == "pg_monitor"


@pytest.mark.parametrize(
    ("change", "query", "expected"),
    [
        ("OWNER TO migrator", "SELECT pg_has_role('migrator', 'pg_database_owner', 'USAGE')", True),
        ("RESET statement_timeout", "SHOW statement_timeout", "0"),
    ],
    ids=["owner", "setting"],
)
def test_accepting_does_not_bring_back_what_the_target_has_lost(cli, shop, backup, change, query, expected):
    shop.execute(f'ALTER DATABASE "{shop.name}" SET statement_timeout = 77000')
    row = cli.run(backup, shop)
    shop.execute(f'ALTER DATABASE "{shop.name}" {change}')

    completed(accept(cli, row, "access-lost", "access-gained"))

    assert number(shop.server, shop.name, query) == expected
