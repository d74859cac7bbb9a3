"""Switch over through the page, the command and the API."""

from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from django.urls import reverse

from jobs.connections.conninfo import conninfo_for, encrypt_url
from jobs.databases.registration import register
from jobs.migrate import processor
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import BackupJob, Database, MigrationJob, PitrServer
from jobs.pitr.windows import windows_of
from jobs.queue.claim import claim
from jobs.restore import apply
from jobs.runtime.control import Stop, Stopped
from schedules.models import Schedule
from schedules.tick import tick
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.forms import Form
from tests.jobs.migrate.moves import before, execute
from tests.jobs.pitr import sources
from tests.jobs.pitr.base_backups import start_job
from tests.jobs.pitr.enabling import slots
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.jobs.restore.conftest import completed, number

pytestmark = pytest.mark.slow
DDL = "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n; CREATE TABLE quiet ()"
SEVEN_MORE = "INSERT INTO orders SELECT generate_series(51, 57)"
COUNT = "SELECT count(*) FROM orders"


@pytest.fixture
def source(make_source):
    return make_source(17, DDL)


@pytest.fixture
def order(restores, source):
    name = restores.name()
    entry = restores.backups.register(source.url, name="shop")
    return MigrationOrder(entry, restores.at(source.server, name, servers.SUPERUSER), "new", name)


def points_to():
    return conninfo_for(Database.objects.get(name="shop")).dbname


def url_of(row, step):
    return reverse(f"admin:jobs_migrationjob_{step}", args=[row.pk])


def test_writes_during_the_copy_are_reported_and_must_be_accepted(
    restores, source, order, user, client, call, monkeypatch
):
    before(monkeypatch, apply, "_require_complete", lambda *_: execute(source, SEVEN_MORE))
    row = completed(restores.migrate(order))
    assert number(source.server, row.target_name, COUNT) == 50
    Database.objects.filter(name="shop").update(managed_by="pgbr.toml")
    client.force_login(user)
    api, path, job = client_for(user), f"/jobs/{row.pk}/switch-over", (str(row.pk), "--user", user.username)

    page, printed = client.get(url_of(row, "change")).text, call("wait_job", *job).out
    assert '"badge-text">unfinished<' in page
    assert url_of(row, "switch_over") in page
    assert "switch-over" not in printed  # Its advice is to migrate again.
    assert api.get(f"/jobs/{row.pk}").json()["source_writes"]["tables"] == ["public.orders"]
    refusals = [call("switch_over", *job, *flag) for flag in ([], ["--check"], ["--yes"])]
    answers = [api.post(path, body) for body in ({}, {"confirm": "shop"})]
    assert [each.code for each in refusals] + [each.status_code for each in answers] == [2, 1, 2, 422, 409]
    for text in (page, printed, *(one.out + one.err for one in refusals), *(one.text for one in answers)):
        assert "may lack changes to public.orders." in text
    assert points_to() == source.name

    managed, duplicate = api.post(path, {"confirm": "shop", "ignore_writes": True}).json()["warnings"]
    assert points_to() == row.target_name
    assert "pgbr.toml" in managed
    assert order.target.name in duplicate
    page = client.get(url_of(row, "change")).text
    assert [offer for offer in ("Switch over …", "Enable point-in-time") if offer in page] == []
    assert (bool(row.landed_server), MigrationJob.objects.get().landed_server) == (True, None)
    assert "already switched" in call("switch_over", *job, "--yes").err


def test_a_migration_is_not_green_while_a_write_to_its_source_is_open(restores, source, order, user, client):
    with psycopg.connect(source.url) as session:
        session.execute(SEVEN_MORE)
        row = completed(restores.migrate(order))
    client.force_login(user)
    assert "completed, source may have changed" in client.get(url_of(row, "change")).text


def test_a_write_after_the_confirmation_was_shown_needs_a_new_one(restores, source, order, user, client):
    row = completed(restores.migrate(order))
    client.force_login(user)
    assert row.warnings == []
    assert "the source had the same rows" in client.get(url_of(row, "change")).text
    url = url_of(row, "switch_over")
    assert "ignore_writes" not in client.get(url).text

    execute(source, SEVEN_MORE)

    assert 'name="ignore_writes"' in client.post(url).text
    assert points_to() == source.name
    client.post(url, {"ignore_writes": "on"})
    assert points_to() == row.target_name


def test_a_job_that_resumes_after_the_swap_still_reports_writes(restores, source, order, user, monkeypatch):
    def interrupt(*_):
        execute(source, SEVEN_MORE)
        raise Stopped(Stop.SHUTDOWN)

    before(monkeypatch, processor, "_with_writes", interrupt)
    enqueue_migration(order, by=user)
    for _ in range(2):
        restores.run("migration").join(120)
    row = completed(MigrationJob.objects.get())
    (written,), (resumed,) = row.found_risks, row.warnings
    assert written.objects == ["public.orders"]
    assert "right after the swap" in resumed


def test_switch_over_is_refused_unless_the_target_is_the_whole_copy(
    restores, source, order, user, superuser, call
):
    row = completed(restores.migrate(order))
    elsewhere = {"sealed_url": encrypt_url(servers.get(18).url("postgres"), has_tunnel=False)}

    def refusal():
        said = call("switch_over", str(row.pk), "--yes", "--ignore-writes", "--user", user.username)
        assert said.code == 2
        return said.err

    for subject, columns, reason in (
        (row, {"status": "failed"}, "has not completed"),
        (row, {"undone_at": row.completed_at}, "was undone"),
        (row, {"dropped_at": row.completed_at}, "was dropped"),
        (row, {"flags": {"dump": {"schema_only": True}}}, "schema only"),
        (row, {"flags": {"restore": {"tables": ["orders"]}}}, "only tables orders"),
        (row, {"source_database": None}, "not a database in pgbr"),
        (row, {"target_database": None}, "was removed"),
        (row, {"baseline": None}, "did not record"),
        (order.source, {"user": superuser}, "another owner"),
        (order.source, elsewhere, "source's URL no longer"),
        (order.target, elsewhere, "target's URL no longer"),
    ):
        type(subject).objects.filter(pk=subject.pk).update(**columns)
        assert reason in refusal()
        subject.save(update_fields=list(columns))
    source.server.drop_database(row.target_name)
    assert "does not exist" in refusal()
    source.server.create_database(row.target_name)
    assert "was replaced" in refusal()
    assert points_to() == source.name


def test_backups_and_recoveries_use_the_new_server_while_the_old_one_keeps_streaming(
    transactional_db, superuser, client, call
):
    def work(queue):
        (job,) = claim(queue, 1, "tests")
        start_job(job).thread.join(120)

    def run(*command):
        said = call(*command, "--user", superuser.username)
        assert said.code == 0, said.err
        return said

    def write(server, name, statement):
        with psycopg.connect(server.url(name)) as session:
            session.execute(statement)

    def recovered_orders(name, at, server):
        run("enqueue_recovery", name, "--at", at.isoformat(), "--into", name, "--as", "recovered")
        complete_queued()
        return number(server, "recovered", COUNT)

    with sources.started() as start:
        old, new = start(17), start(18)
        write(old, "shop", DDL)
        shop = register(superuser, "shop", old.url("shop"), by=superuser)
        run("add_schedule", "nightly", "--database", "shop", "--cron", "30 3 * * *")
        with streaming(previous := protect(shop, superuser)) as streamer:
            streamer.catch_up()
            (window,) = windows_of(previous)
            enqueue_migration(MigrationOrder(shop, new.url("shop"), "new", "moved"), by=superuser)
            work("migration")
            row = completed(MigrationJob.objects.get())
            assert "pitr enable shop`" in run("switch_over", str(row.pk), "--yes").err
            assert Database.objects.get(target_only=True).name == "shop-old"
            write(old, "shop", "DELETE FROM orders WHERE n > 3")
            old_end = streamer.catch_up()
        assert [(each.start, old_end in each) for each in windows_of(previous)] == [(window.start, True)]

        client.force_login(superuser)
        offer = reverse("pitr-enable", args=[shop.pk])
        assert offer in client.get(url_of(row, "change")).text
        assert client.post(offer, Form(client.get(offer).text).sent("go")).status_code == 302
        run_base_backups()
        write(new, "moved", SEVEN_MORE)
        with streaming(current := PitrServer.objects.get(name="shop")) as streamer:
            new_end = streamer.catch_up()
        assert (slots(old), slots(new)) == ([previous.slot_name], [current.slot_name])

        Schedule.objects.update(next_run_at=datetime.now(UTC) - timedelta(seconds=1))
        assert tick() == 1
        work("backup")
        backup = BackupJob.objects.get(schedule_id=Schedule.objects.get().pk)
        run("enqueue_restore", str(backup.pk), "--into", "shop", "--as", "restored")
        complete_queued()
        assert number(new, "restored", COUNT) == 57
        assert recovered_orders("shop", new_end, new) == 57
        assert recovered_orders("shop-old", old_end, old) == 3
