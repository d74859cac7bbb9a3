"""A job that leaves damage, such as a migration of a busy source, looks unfinished in every interface."""

import json
from dataclasses import replace
from datetime import timedelta

import psycopg
import pytest
from django.db import connection
from django.db.models.functions import Now
from django.urls import reverse

from dashboard.events.hub import _parse_event
from dashboard.events.mailbox import StreamMessage
from dashboard.events.sse import encode_message
from dashboard.health import notifying
from dashboard.monitoring.metrics import render_metrics
from jobs.history.feed.filters import FeedFilter
from jobs.history.feed.querysets import select_matching
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import MigrationJob, Notification, NotificationTarget, RestoreJob
from jobs.models.unfinished import UNFINISHED_ROWS, unfinished_sql
from jobs.queue import notify
from jobs.requests.approval import check_order
from jobs.restore import apply
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.migrate.moves import before, execute
from tests.jobs.restore.conftest import completed, number
from tests.workers import database_url

pytestmark = pytest.mark.slow
LATE_ORDER = "INSERT INTO orders VALUES (51)"
PARTITIONED = """
CREATE SCHEMA archive; CREATE TABLE events (n int) PARTITION BY LIST (n);
CREATE TABLE archive.events PARTITION OF events DEFAULT; INSERT INTO events VALUES (1)
"""
BADGE = '"badge-text">unfinished<'
LEFT = "may lack changes to public.orders."


@pytest.fixture
def source(make_source):
    return make_source(17, "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n")


@pytest.fixture
def order(restores, source):
    name = restores.name()
    entry = restores.backups.register(source.url, name="shop")
    return MigrationOrder(entry, restores.at(source.server, name, servers.SUPERUSER), "new", name)


def add_channel(user, *kinds):
    since = Now() - timedelta(hours=1)
    NotificationTarget.objects.create(user=user, name=kinds[0], channel="webhook", kinds=kinds, since=since)


def notified():
    notifying.collect_job_events()
    return list(Notification.objects.values_list("target__name", "kind"))


@pytest.mark.parametrize("accepted", [False, True])
def test_an_order_during_a_migration_leaves_it_unfinished(
    restores, source, order, user, client, call, monkeypatch, accepted
):
    before(monkeypatch, apply, "_require_complete", lambda *_: execute(source, LATE_ORDER))
    add_channel(user, "failed")
    with psycopg.connect(database_url(), autocommit=True) as listener:
        listener.execute(f"LISTEN {notify.EVENTS}")
        row = completed(restores.migrate(replace(order, accept=["source-written"] if accepted else [])))
        last = list(listener.notifies(timeout=0.2))[-1]
    assert number(source.server, row.target_name, "SELECT count(*) FROM orders") == 50

    said = call("wait_job", str(row.pk), "--user", user.username)
    assert said.code == (0 if accepted else 3)
    assert said.out.startswith("unfinished after")
    assert f"{'accepted' if accepted else 'left'} (source-written): " in said.out
    assert call("logs", str(row.pk), "--user", user.username).code == 0

    sent = encode_message(StreamMessage("1", _parse_event(last.payload)[1])).decode()
    event = json.loads(sent.partition("data: ")[2])
    assert event == {"queue": "migration", "event": "completed", "id": str(row.pk), "unfinished": True}

    (job,) = call("list_jobs", "--status", "unfinished", "--json", "--user", user.username).objects
    assert client_for(user).get("/jobs?status=unfinished").json()["items"] == [job]
    assert (job["status"], job["unfinished"]) == ("completed", True)
    (risk,) = job["risks"]
    assert (risk["name"], risk["objects"], risk["accepted"]) == (
        "source-written",
        ["public.orders"],
        accepted,
    )
    assert LEFT in call("list_jobs", "--user", user.username).out

    client.force_login(user)
    page = client.get(row.kind.url(row.pk)).text
    assert BADGE in page
    assert page.count(LEFT) == 1
    assert ("Accepted: source-written" in page) == accepted
    lists = ("", "jobs/migrationjob/?status__exact=unfinished", "jobs/activityevent/?status=unfinished")
    for path in lists:
        assert BADGE in client.get(f"/admin/{path}").text, path
    assert client.get(f"/api/jobs/migration/{row.pk}").json()["status"] == "unfinished"

    metrics = render_metrics().decode()
    assert 'pgbr_jobs_last_day{queue="migration",status="unfinished"} 1.0' in metrics
    assert 'pgbr_jobs_last_day{queue="migration",status="completed"} 0.0' in metrics

    assert notified() == ([] if accepted else [("failed", "failed")])
    add_channel(user, "success")
    assert notified() == [("success", "success") if accepted else ("failed", "failed")]
    assert LEFT in Notification.objects.get().facts["detail"]


def test_a_migration_succeeds_if_writes_are_unknown_and_says_so(restores, source, order, user, client, call):
    with psycopg.connect(source.url) as session:
        session.execute(LATE_ORDER)
        row = completed(restores.migrate(order))
    said = call("wait_job", str(row.pk), "--user", user.username)
    assert said.code == 0
    assert "It is unknown whether the source was written to" in said.out
    client.force_login(user)
    assert str(row.pk) not in client.get("/admin/jobs/migrationjob/?status__exact=unfinished").text
    assert str(row.pk) not in client.get("/admin/jobs/activityevent/?status=unfinished").text


@pytest.mark.parametrize("accept", [[], ["rows-not-migrated"]])
def test_partitions_that_the_dump_leaves_out_leave_it_unfinished(restores, source, order, user, accept):
    with psycopg.connect(source.url) as session:
        session.execute(PARTITIONED)
    order = replace(order, dump_flags={"schemas": ["public"]}, accept=accept)
    assert ("rows-not-migrated" in [risk.name for risk in check_order(order, by=user).risks]) != bool(accept)

    row = completed(restores.migrate(order))

    assert number(source.server, row.target_name, "SELECT count(*) FROM events") == 0
    assert row.unfinished
    assert row.needs_attention != bool(accept)


def test_rows_querysets_and_sql_agree_on_what_is_unfinished(user):
    left = {"effect": "unfinished", "accepted": False}
    cases = [
        ({}, False, False),
        ({"risks": [left]}, True, True),
        ({"risks": [left], "mode": "repair"}, True, True),
        ({"risks": [left | {"accepted": True}]}, True, False),
        ({"risks": [left | {"accepted": True}, left]}, True, True),
        ({"risks": [{"effect": "stops", "accepted": True}]}, False, False),
        ({"failed_statements": 2}, True, False),
        ({"failed_statements": 2, "mode": "drill"}, False, False),
        ({"risks": [left], "mode": "preview"}, False, False),
        ({"risks": [left], "status": "failed"}, False, False),
    ]
    expected = set()
    for columns, unfinished, needs_attention in cases:
        row = RestoreJob.objects.create(user=user, **{"status": "completed", "mode": "replace"} | columns)
        assert (row.unfinished, row.needs_attention) == (unfinished, needs_attention), columns
        if unfinished:
            expected.add(row.pk)
    assert set(RestoreJob.objects.filter(UNFINISHED_ROWS).values_list("pk", flat=True)) == expected
    to_delete = select_matching(user, FeedFilter(status="unfinished"), until=Now())
    assert set(to_delete.restores.values_list("pk", flat=True)) == expected
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT id FROM restore_jobs AS job WHERE {unfinished_sql('job')}")
        assert {pk for (pk,) in cursor.fetchall()} == expected


def test_rerun_of_an_unfinished_migration_replaces_its_copy_once_that_is_confirmed(
    restores, source, order, user, call, client, monkeypatch
):
    with monkeypatch.context() as patch:
        before(patch, apply, "_require_complete", lambda *_: execute(source, LATE_ORDER))
        row = completed(restores.migrate(order))
    rerun = ("rerun_job", str(row.pk), "--user", user.username)

    assert call(*rerun).code == 2
    client.force_login(user)
    page = client.get(reverse("admin:jobs_migrationjob_again", args=[row.pk])).text
    assert "The current database is kept for Undo." in page
    assert call(*rerun, "--yes").code == 0
    restores.run("migration").join(120)

    assert not completed(MigrationJob.objects.latest("created_at")).unfinished
    assert number(source.server, row.target_name, "SELECT count(*) FROM orders") == 51


def test_subscription_that_stays_with_the_source_leaves_a_migration_unfinished(restores, source, order):
    options = "WITH (connect = false, slot_name = 'feed')"
    with psycopg.connect(source.server.superuser_url(source.name), autocommit=True) as session:
        session.execute(f"CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION p {options}")
        try:
            session.execute("ALTER SUBSCRIPTION feed ENABLE")
            row = completed(restores.migrate(order))
            accepted = replace(order, target_name=restores.name(), accept=["replication-left"])
            assert not completed(restores.migrate(accepted)).needs_attention
        finally:
            session.execute("ALTER SUBSCRIPTION feed DISABLE; ALTER SUBSCRIPTION feed SET (slot_name = NONE)")
            session.execute("DROP SUBSCRIPTION feed")
    assert (row.needs_attention, row.risks[0]["objects"]) == (True, ["feed"])
