"""A long upload interval: what it holds back, and what cuts it short."""

from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import problems_of
from jobs.catalog.storages import store_for
from jobs.models import PitrServer, RecoveryPoint
from jobs.pitr.recovery.enqueue import plan_when_stored
from jobs.pitr.recovery.latest import resolve_time
from jobs.pitr.setup.enable import disable
from jobs.pitr.streaming import receiver, stream
from jobs.pitr.wal.wal_files import live_files
from tests.dashboard.management.conftest import call
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streamed import commit, slot_state
from tests.jobs.pitr.streaming import protect
from tests.jobs.pitr.test_wal_process import make_process
from tests.waiting import until

__all__ = ["call", "make_process"]

pytestmark = pytest.mark.slow


@pytest.fixture
def held(make_process, shop, source, superuser, monkeypatch):
    """Return a streamed server with an interval of an hour, and a function that commits held WAL."""
    monkeypatch.setattr(receiver, "PART_SECONDS", 0.1)
    monkeypatch.setattr(receiver, "STALL_SECONDS", 4.0)
    monkeypatch.setattr("jobs.pitr.wal.upload_interval.DEFAULT_UPLOAD_SECONDS", 1)
    monkeypatch.setattr("jobs.pitr.recovery.latest.WAIT_SECONDS", 120.0)
    monkeypatch.setattr("jobs.pitr.recovery.enqueue.WAL_WAIT_SECONDS", 120.0)
    monkeypatch.setattr(stream, "TAIL_SECONDS", 60.0)
    server = protect(shop, superuser, upload_seconds=3600)
    process = make_process("here")
    process.run_once()
    commit(source)  # A new receiver uploads its first part without waiting for the interval.
    resolve_time(server, "latest")
    progress = process.streams[server.pk]._progress

    def commit_and_hold():
        """Commit, and watch the monitor's checks for longer than a stalled connection would last."""
        until(lambda: progress.upload_seconds == 3600, "the request has ended")
        lsn, since = commit(source), progress.latest.taken_at

        def has_watched():
            process.run_once()  # This renews the lease.
            return progress.latest.taken_at > since + 5

        until(has_watched, "the source was checked several times")
        assert not is_stored(server, lsn)
        return lsn

    return server, process, commit_and_hold


def is_stored(server, lsn):
    return live_files(server).filter(records_end_lsn__gt=lsn).exists()


def test_long_interval_holds_wal_until_a_request_waits_or_the_interval_is_lowered(held, source, call):
    server, _, commit_and_hold = held
    lsn = commit_and_hold()
    assert slot_state(source, server).restart_lsn <= lsn
    assert not resolve_time(server, "latest").warnings
    assert is_stored(server, lsn)

    lsn = commit_and_hold()
    plan_when_stored(server, at=datetime.now(UTC))
    assert is_stored(server, lsn)

    for statement in ("CREATE TABLE orders AS SELECT 1 AS id", "DROP TABLE orders"):
        with psycopg.connect(source.url("shop")) as conn:
            conn.execute(statement)
        commit_and_hold()
    assert not RecoveryPoint.objects.exists()
    assert "public.orders" in call("list_recovery_points", "shop").out

    lsn = commit_and_hold()
    call("enable_pitr", "shop", "--upload-interval", "1")
    until(lambda: is_stored(server, lsn), "the receiver uses the new interval")


def test_long_interval_saves_uploads_and_a_recovery_of_the_latest_state_has_every_commit(held, source, call):
    server, process, commit_and_hold = held
    store, progress = store_for(server.storage), process.streams[server.pk]._progress

    def uploads_during_commits():
        """Commit once for each of 20 checks of the source, and count the new objects in the storage."""
        before = {each.key for each in store.list(server.folder)}
        for _ in range(20):
            checked = progress.latest
            conn.execute("INSERT INTO orders DEFAULT VALUES")
            until(lambda checked=checked: progress.latest is not checked, "the source is checked")
        return len({each.key for each in store.list(server.folder)} - before)

    with psycopg.connect(source.url("shop"), autocommit=True) as conn:
        conn.execute("CREATE TABLE orders (id serial)")
        call("enable_pitr", "shop", "--upload-interval", "1")
        until(lambda: progress.upload_seconds == 1, "the receiver uses the short interval")
        assert uploads_during_commits() > 0
        call("enable_pitr", "shop", "--upload-interval", "3600")
        commit_and_hold()
        assert uploads_during_commits() == 0

    said = call("enqueue_recovery", "shop", "--at", "latest", "--into", "shop", "--as", "copy", "--yes")
    assert said.code == 0, said.err
    complete_queued()
    with psycopg.connect(source.superuser_url("copy")) as conn:
        assert conn.execute("SELECT count(*), max(id) FROM orders").fetchall() == [(40, 40)]


@pytest.mark.parametrize("event", ["worker stops", "source stops", "disabled"])
def test_held_wal_is_stored_when_streaming_ends(held, source, superuser, event):
    server, process, commit_and_hold = held
    lsn = commit_and_hold()
    if event == "worker stops":
        process.shut_down()
    elif event == "source stops":
        source.stop()
    else:
        disable(server, by=superuser)
    until(lambda: is_stored(server, lsn), "the held WAL is stored")


@pytest.mark.parametrize(("minutes", "is_reported"), [(59, False), (62, True)])
def test_lag_is_a_problem_only_beyond_the_upload_interval(superuser, minutes, is_reported):
    since = datetime.now(UTC) - timedelta(minutes=minutes)
    recorded_server(superuser, upload_seconds=3600, caught_up_at=since)
    kinds = [each.kind for each in problems_of(PitrServer.objects.get())]
    assert (pitr_kinds.NOT_STREAMING in kinds) == is_reported
