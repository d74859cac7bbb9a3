"""A dump reports the sessions that wait for its locks, and a schedule's backup can give way to them."""

from __future__ import annotations

import io
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.parse import urlsplit

import psycopg
import pytest
from django.core.management import call_command
from django.utils import timezone

from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import BackupJob, MigrationJob, Notification, NotificationTarget, QueuedJob, Storage
from schedules import services
from schedules.services import Plan, Target
from tests.jobs.backup.standbys import DATABASE, replicated
from tests.jobs.backup.test_standby import GATE, configured
from tests.jobs.restore.conftest import completed
from tests.jobs.restore.conftest import restores as restores
from tests.proxy import Proxy
from tests.schedules.conftest import RARELY
from tests.waiting import until

pytestmark = pytest.mark.slow

ORDERS = "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n;"
GATED = {"enable_row_security": True}
DEPLOY = "ALTER TABLE orders ALTER n SET DEFAULT length('private text')"
READ = "SELECT count(*), 'private text' FROM orders"
WAITING = """SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE datname = current_database() AND locktype <> 'advisory' AND NOT granted"""
COPYING = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'COPY%'"


def run(url, statement):
    with psycopg.connect(url, autocommit=True) as session:
        cursor = session.execute(statement.encode())
        return cursor.fetchone()[0] if cursor.description else None


@pytest.fixture
def hasty(monkeypatch):
    monkeypatch.setattr("jobs.backup.blocking_watch.CHECK_SECONDS", 0.1)
    monkeypatch.setattr("jobs.backup.blocking_watch.PATIENCE_SECONDS", 0.5)


@pytest.fixture
def wait_in():
    """Return a function that starts a statement, and returns its future once it waits for a table."""
    with ThreadPoolExecutor(8) as pool:

        def start(url, statement):
            before = run(url, WAITING)
            future = pool.submit(run, url, statement)
            until(lambda: future.done() or run(url, WAITING) > before, "it waits")
            return future

        yield start


@contextmanager
def held_dump(url, start):
    """Start the due job, and keep its pg_dump in a COPY until the yielded session is closed."""
    with psycopg.connect(url, autocommit=True) as gate:
        gate.execute("SELECT pg_advisory_lock(1)")
        thread = start()
        until(lambda: run(url, f"{COPYING} AND wait_event = 'advisory'"), "pg_dump reads rows")
        yield gate
    thread.join(120)


def until_reported(model, job_id, *, sessions, seconds=0):
    def reported():
        row = model.objects.get(id=job_id)
        assert row.status == "running", row.error
        found = (row.progress or {}).get("blocking", {})
        return found.get("sessions") == sessions and found["seconds"] >= seconds and found

    return until(reported, f"{sessions} waiting sessions are reported")


def schedule_run(backups, url, **changes):
    settings = {"flags": GATED, "give_way": True, "rerun_failed": 2} | changes
    schedule = services.create(backups.register(url), Plan("nightly", RARELY, **settings), by=backups.user)
    return services.run_now(schedule, by=backups.user)


def due_rerun():
    rerun = QueuedJob.objects.get(status="pending")
    QueuedJob.objects.filter(id=rerun.id).update(run_at=timezone.now())
    return rerun.id


@pytest.mark.parametrize(("queue", "major"), [("backup", 17), ("backup", 13), ("migration", 17)])
def test_the_job_the_status_and_one_notification_name_the_table_and_offer_cancel(
    restores, backups, make_source, hasty, wait_in, client, queue, major
):
    source = make_source(major, ORDERS + GATE)
    application = source.server.superuser_url(source.name)  # pgbr's role cannot see what this one does.
    NotificationTarget.objects.create(user=backups.user, name="pager", sealed_address="")
    client.force_login(backups.user)
    if queue == "backup":
        model, job_id = BackupJob, schedule_run(backups, source.url, give_way=False)
    else:
        name = restores.name()
        order = MigrationOrder(
            backups.register(source.url), restores.at(source.server, name), "new", name, GATED
        )
        model, job_id = MigrationJob, enqueue_migration(order, by=backups.user)
    path, status = f"/admin/jobs/{queue}job/{job_id}", io.StringIO()

    with held_dump(application, lambda: restores.run(queue)):
        waiting = [wait_in(application, statement) for statement in (DEPLOY, READ, READ)]
        until_reported(model, job_id, sessions=3, seconds=2)
        call_command("status", user=backups.user.username, stdout=status)
        pages = [client.get(url).text for url in (f"{path}/change/", "/admin/")]

    assert [each.result(60) for each in waiting] == [None, 50, 50]
    completed(model.objects.get(id=job_id))
    notified = Notification.objects.get().facts["detail"]
    for text in (*pages, status.getvalue(), notified):
        assert "blocked public.orders" in text
        assert "3 sessions waiting" in text or text is notified
        assert f'action="{path}/cancel/"' in text or f"job cancel {job_id}" in text
        assert "private text" not in text
    assert "is blocking" not in client.get("/admin/").text


def test_a_statement_that_waits_alone_is_only_reported_until_it_ends(backups, make_source, hasty, wait_in):
    url = make_source(17, ORDERS + GATE).url
    job_id = schedule_run(backups, url)
    with held_dump(url, backups.start):
        wait_in(url, DEPLOY)
        until_reported(BackupJob, job_id, sessions=1, seconds=2)
        run(url, f"SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query = $${DEPLOY}$$")
        until(lambda: "blocking" not in BackupJob.objects.get(id=job_id).progress, "the report ends")
    completed(BackupJob.objects.get(id=job_id))


def test_a_concurrent_index_build_is_reported(backups, make_source, hasty, wait_in):
    url = make_source(17, ORDERS + GATE).url
    job_id = schedule_run(backups, url)
    with held_dump(url, backups.start):
        wait_in(url, "CREATE INDEX CONCURRENTLY ON orders (n)")
        assert until_reported(BackupJob, job_id, sessions=1)["table"] == "public.orders"


def test_the_check_holds_no_scarce_connection(backups, make_source, hasty):
    source = make_source(17, GATE)
    application = source.server.superuser_url(source.name)
    run(application, f'ALTER DATABASE "{source.name}" CONNECTION LIMIT 8')
    schedule_run(backups, source.url)
    opened = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()"
    with held_dump(application, backups.start) as gate:
        (before,) = gate.execute(opened).fetchone()
        until(lambda: gate.execute(opened).fetchone()[0] > before + 10, "each check has a new connection")


def test_with_a_deploy_during_every_attempt_the_last_one_completes(backups, make_source, hasty, wait_in):
    url = make_source(17, ORDERS + GATE).url
    job_id = schedule_run(backups, url)
    for _ in range(2):
        with held_dump(url, backups.start):
            wait_in(url, DEPLOY)
            assert wait_in(url, READ).result(60) == 50
        row = BackupJob.objects.get(id=job_id)
        assert (row.status, row.transient) == ("failed", True)
        assert "2 sessions waiting. The backup gave way" in row.error
        assert backups.files() == set()
        job_id = due_rerun()
    with held_dump(url, backups.start):
        wait_in(url, DEPLOY)
        wait_in(url, READ)
        queued_at = until_reported(BackupJob, job_id, sessions=2)["seconds"]
        until_reported(BackupJob, job_id, sessions=2, seconds=queued_at + 2)
    backups.assert_whole(BackupJob.objects.get(id=job_id))


def test_a_backup_of_a_standby_gives_way_to_readers_behind_the_replay(backups, hasty, wait_in):
    with replicated(ORDERS + GATE) as pair, configured(pair, "max_standby_streaming_delay", "1h"):
        both = pair.url.replace("@127.0.0.1:", f"@127.0.0.1:{pair.primary.port},127.0.0.1:")
        job_id = schedule_run(backups, f"{both}?target_session_attrs=standby")
        with held_dump(pair.url, backups.start):
            pair.write(DEPLOY)
            until_reported(BackupJob, job_id, sessions=1)
            assert wait_in(pair.standby.superuser_url(DATABASE), READ).result(60) == 50
        assert "gave way" in BackupJob.objects.get(id=job_id).error


def test_a_backup_gives_way_when_the_source_accepts_no_more_connections(backups, make_source, hasty, wait_in):
    source = make_source(17, ORDERS + GATE)
    application = source.server.superuser_url(source.name)
    job_id = schedule_run(backups, source.url)
    with held_dump(application, backups.start):
        wait_in(application, DEPLOY)
        until_reported(BackupJob, job_id, sessions=1)
        run(application, f'ALTER DATABASE "{source.name}" CONNECTION LIMIT 0')
        assert wait_in(application, READ).result(60) == 50


@pytest.fixture
def outage(s3_storage, settings, backups):
    """Put a proxy in front of the storage, whose outage the job would sit out for 15 minutes."""
    settings.STORAGE_RETRY_SECONDS = 900
    with Proxy(("127.0.0.1", urlsplit(s3_storage.endpoint).port)) as proxy:
        Storage.objects.filter(id=s3_storage.id).update(endpoint=proxy.url)
        yield proxy


@pytest.mark.parametrize("timing", ["hasty", "real"])
def test_a_reader_waits_under_a_minute_during_a_storage_outage(
    backups, make_source, s3_storage, outage, wait_in, request, timing
):
    if timing == "hasty":
        request.getfixturevalue("hasty")
    # More than the upload buffers, so that pg_dump cannot finish during the outage.
    large = "CREATE TABLE large AS SELECT repeat('x', 1000000) FROM generate_series(1, 150)"
    url = make_source(17, ORDERS + GATE + large).url
    job_id = schedule_run(backups, url, flags=GATED | {"compress": "none"}, storages=[Target(s3_storage)])
    with held_dump(url, backups.start) as gate:
        outage.answer_503(10**6)
        gate.close()
        until(lambda: run(url, f"{COPYING} AND wait_event = 'ClientWrite'"), "the upload stalls")
        wait_in(url, DEPLOY)
        started = time.monotonic()
        assert wait_in(url, READ).result(60) == 50
        print(f"The reader waited for {time.monotonic() - started:.1f} s.")
        if timing == "real":
            until(QueuedJob.objects.filter(status="pending").exists, "the re-run is queued", seconds=60)
        outage.heal()
    assert "gave way" in BackupJob.objects.get(id=job_id).error
    completed(backups.finish(due_rerun()))


def test_a_finished_dump_holds_no_snapshot_while_it_waits_for_its_storage(
    backups, make_source, s3_storage, outage
):
    url = make_source(17, ORDERS + GATE).url
    job_id = backups.order(backups.register(url), GATED, s3_storage)
    with held_dump(url, backups.start) as gate:
        outage.answer_503(10**6)
        gate.close()
        until(lambda: not run(url, COPYING), "pg_dump ends")
        try:
            run(f"{url}?options=-clock_timeout%3D20s", "CREATE INDEX CONCURRENTLY ON orders (n)")
        finally:
            outage.heal()
    completed(BackupJob.objects.get(id=job_id))
