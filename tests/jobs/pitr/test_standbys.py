"""A standby as the source: base backups and recoveries, also without its primary and after a promotion."""

from datetime import UTC, datetime

import pytest

from jobs.databases.registration import register
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.models import BaseBackup, Database, PitrServer, QueuedJob, WalGap
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.monitoring.status import status_of
from jobs.pitr.windows import windows_of
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources
from tests.jobs.pitr.base_backups import start_queued
from tests.jobs.pitr.into_service import recovered
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streamed import commit, run, slot_state, stored
from tests.jobs.pitr.streaming import slow_base_backup, streaming
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
ORDERS = "SELECT id FROM orders ORDER BY id"
STREAMED_WHILE_BLOCKED = """
SELECT backup_streamed FROM pg_stat_progress_basebackup JOIN pg_stat_activity USING (pid)
WHERE wait_event = 'ClientWrite'
"""
IS_AT_CHECKPOINT = "SELECT pg_last_wal_receive_lsn() - redo_lsn < 200 FROM pg_control_checkpoint()"


@pytest.fixture(params=[17, 14])
def primary(request, make_source):
    source = make_source(request.param)
    run(source, "SET ROLE app", "CREATE TABLE orders (id int PRIMARY KEY)", "INSERT INTO orders VALUES (1)")
    run(source, "GRANT pg_read_all_stats TO app", "ALTER SYSTEM SET autovacuum = off")
    if source.major >= 17:
        run(source, "ALTER SYSTEM SET summarize_wal = on")
    return source


@pytest.fixture
def standby(primary):
    with sources.standby_of(primary) as server:
        until(
            lambda: run(server, "SELECT 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"), "it streams"
        )
        yield server


@pytest.fixture
def streamer(standby, superuser, call):
    register(superuser, "shop", standby.url(sources.SHOP), by=superuser)
    said = call("enable_pitr", "shop")
    assert said.code == 0, said.err
    with streaming(PitrServer.objects.get()) as streamer:
        until(lambda: stored(streamer.step()), "WAL is stored")
        streamer.back_up()
        yield streamer


def write(streamer, primary, statement):
    """Commit on the primary, wait until the window includes that, and return the window's end."""
    ((sent,),) = run(primary, "SELECT clock_timestamp()")
    run(primary, statement)
    until(lambda: any(each.end > sent for each in windows_of(streamer.step())), "the commit is stored")
    return windows_of(streamer.server)[-1].end


def test_standby_of_an_idle_primary_has_a_window_that_stops_when_the_primary_is_lost(
    primary, standby, streamer, call
):
    server = streamer.server
    (idle,) = until(lambda: windows_of(streamer.step()), "there is a window")
    assert (server.is_standby, server.error) == (True, "")
    assert run(primary, "SELECT 1 FROM pg_replication_slots") == []
    write(streamer, primary, "INSERT INTO orders VALUES (2)")
    end = stored(server)[-1].records_end_lsn
    until(lambda: streamer.step() and slot_state(standby, server).restart_lsn >= end, "the slot advances")

    primary.stop("immediate")
    lost_at = datetime.now(UTC)
    until(lambda: "not streaming from a primary" in streamer.step().error, "the loss is reported")
    streamer.back_up()  # Neither does the time of a base backup extend the window.
    assert status_of(streamer.step()).state == "failing"
    assert windows_of(server)[-1].end < lost_at

    said = call("recover_server", "shop", "--at", str(lost_at), "--to", str(standby.cluster.data) + "2")
    assert (said.code, "outside the recovery window" in said.err) == (2, True), said.err
    for at, rows in ((idle.end, [1]), ("latest", [1, 2])):
        with recovered(call, primary, at) as ask:
            assert (ask(ORDERS), ask("SELECT pg_is_in_recovery()")) == (rows, [False])


def test_base_backup_that_ends_with_the_shutdown_of_the_primary_is_recovered(
    primary, standby, streamer, call
):
    write(streamer, primary, "INSERT INTO orders VALUES (2)")
    primary.stop("fast")
    until(lambda: streamer.step().error, "the loss is reported")
    until(lambda: run(standby, "CHECKPOINT", IS_AT_CHECKPOINT)[0][0], "the shutdown is replayed")
    newest = BaseBackup.objects.get(backup=streamer.back_up())
    until(lambda: stored(streamer.step())[-1].end_lsn >= newest.end_lsn, "its WAL is stored")
    with recovered(call, primary, windows_of(streamer.server)[-1].end) as ask:
        assert ask(ORDERS) == [1, 2]


def test_promotion_restarts_a_running_base_backup_and_the_window_continues(primary, standby, streamer, call):
    write(streamer, primary, "INSERT INTO orders VALUES (2)")
    with slow_base_backup(streamer.server, standby) as running:
        primary.stop("immediate")
        run(standby, "SELECT pg_promote()", "INSERT INTO orders VALUES (3)")
    promoted = streamer.catch_up()
    assert streamer.finish(running).status != "completed"
    assert QueuedJob.objects.get(id=running.id).status == "pending"
    assert streamer.back_up().id == running.id
    run(standby, "INSERT INTO orders VALUES (4)")
    end = streamer.catch_up()

    server = streamer.server
    assert (len(windows_of(server)), server.is_standby, WalGap.objects.count()) == (1, False, 0)
    assert sorted(BaseBackup.objects.values_list("timeline", flat=True)) == [1, 2]
    for at, rows in ((promoted, [1, 2, 3]), (end, [1, 2, 3, 4])):
        with recovered(call, primary, at) as ask:
            assert ask(ORDERS) == rows


@pytest.mark.parametrize("primary", servers.NEWER_MAJORS, indirect=True)
def test_stalled_base_backup_does_not_hold_up_a_promotion(primary, standby, streamer):
    run(primary, "CREATE TABLE filler AS SELECT md5(n::text) FROM generate_series(1, 500000) n")
    write(streamer, primary, "INSERT INTO orders VALUES (2)")
    streamed = []

    def is_stalled():
        streamed.append(run(standby, STREAMED_WHILE_BLOCKED))
        return streamed[-1] and streamed[-8:] == [streamed[-1]] * 8

    with slow_base_backup(streamer.server, standby) as running:
        until(is_stalled, "the network's buffers are full")
        primary.stop("immediate")
        assert run(standby, "SELECT pg_promote(true, 30)") == [(True,)]
    streamer.catch_up()
    streamer.finish(running)
    assert QueuedJob.objects.get(id=running.id).status == "pending"
    assert streamer.back_up().id == running.id


@pytest.mark.parametrize("primary", [17, 18], indirect=True)
@pytest.mark.usefixtures("unsafe_incrementals")
def test_incremental_of_a_standby_waits_for_a_checkpoint_of_the_primary(primary, standby, streamer, call):
    write(streamer, primary, "INSERT INTO orders VALUES (2)")
    run(standby, "CHECKPOINT")
    job_id = enqueue_base_backup(streamer.server, by=streamer.server.user, incremental=True)
    streamer.finish(start_queued())
    waiting = QueuedJob.objects.get(id=job_id)
    assert (waiting.status, "checkpoint" in waiting.last_error.lower()) == ("pending", True)

    run(primary, "CHECKPOINT")
    write(streamer, primary, "INSERT INTO orders VALUES (3)")
    until(lambda: run(standby, ORDERS)[-1] == (3,), "the standby has replayed the checkpoint")
    assert streamer.back_up(incremental=True).id == job_id
    assert BaseBackup.objects.get(backup_id=job_id).parent_id
    end = write(streamer, primary, "INSERT INTO orders VALUES (4)")
    with recovered(call, primary, end) as ask:
        assert ask(ORDERS) == [1, 2, 3, 4]


@pytest.mark.parametrize("primary", [17], indirect=True)
@pytest.mark.usefixtures("unsafe_incrementals")
def test_first_base_backup_after_a_promotion_is_full(primary, standby, streamer):
    write(streamer, primary, "INSERT INTO orders VALUES (2)")
    run(standby, "SELECT pg_promote()", "INSERT INTO orders VALUES (3)")
    streamer.catch_up()
    first = streamer.back_up(incremental=True)
    assert (first.base.parent_id, "new timeline" in first.log) == (None, True)
    assert streamer.back_up(incremental=True).base.parent_id == first.id


def test_base_backup_after_a_gap_waits_for_a_checkpoint_before_it_copies(primary, standby, streamer, call):
    run(primary, "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE fast LOCATION ''")
    run(primary, "ALTER TABLE orders SET TABLESPACE fast")
    until(lambda: streamer.step() and WalGap.objects.exists(), "the gap is recorded")
    end = commit(primary)
    until(lambda: stored(streamer.step())[-1].end_lsn > end, "later WAL is stored")
    Database.objects.update(bandwidth_limit=1000)  # A copy would not end.
    job_id = enqueue_base_backup(streamer.server, by=streamer.server.user)
    streamer.finish(start_queued())
    advice = QueuedJob.objects.get(id=job_id).last_error
    Database.objects.update(bandwidth_limit=None)

    run(primary, *advice.split("`")[1].split("; "), "INSERT INTO orders VALUES (2)")
    until(lambda: run(standby, ORDERS)[-1] == (2,), "the standby has replayed the checkpoint")
    assert streamer.back_up().id == job_id
    with recovered(call, primary, write(streamer, primary, "INSERT INTO orders VALUES (3)")) as ask:
        assert ask(ORDERS) == [1, 2, 3]


def test_repairs_and_recoveries_refuse_the_standby_and_work_on_its_primary(
    primary, standby, streamer, superuser, call
):
    before = str(write(streamer, primary, "INSERT INTO orders SELECT generate_series(2, 2000)"))
    write(streamer, primary, "DELETE FROM orders")
    listed = call("list_transactions", "shop", "--json").objects
    revert = "enqueue_repair", "shop", "--transaction", listed[0]["id"], "--yes"
    recovery = "enqueue_recovery", "shop", "--at", before, "--table", "orders", "--yes"
    repair = "enqueue_repair", "shop", "--at", before, "--table", "orders", "--yes"
    for arguments in (revert, recovery, repair):
        said = call(*arguments, "--into", "shop")
        assert said.code != 0
        assert "read-only standby" in said.err
        assert "Add the primary as a database" in said.err

    register(superuser, "primary", primary.url(sources.SHOP), by=superuser)
    for arguments in (revert, recovery):
        run(primary, "DELETE FROM orders")
        said = call(*arguments, "--into", "primary")
        assert said.code == 0, said.err
        assert "another server" not in said.out + said.err
        complete_queued()
        assert run(primary, "SELECT count(*) FROM orders") == [(2000,)]
    PitrServer.objects.update(source_settings={})  # The drill would wait for the receiver.
    request_pitr_drill(streamer.server)
    assert complete_queued().proof == "proven"


def test_check_of_a_standby_names_what_would_stop_or_hide_its_replication(primary, standby, superuser, call):
    register(superuser, "shop", standby.url(sources.SHOP), by=superuser)
    run(primary, "REVOKE pg_read_all_stats FROM app")
    sources.configure(primary, full_page_writes="off")
    run(primary, "CHECKPOINT")
    has_pages = "CHECKPOINT", "SELECT full_page_writes FROM pg_control_checkpoint()"
    until(lambda: run(standby, *has_pages) == [(False,)], "the standby has replayed the change")
    said = call("enable_pitr", "shop")
    assert said.code != 0
    assert "full_page_writes is off on the primary" in said.out + said.err
    assert "GRANT pg_read_all_stats TO app;" in said.out + said.err

    run(primary, "ALTER SYSTEM SET full_page_writes = on", "SELECT pg_reload_conf()")
    until(lambda: run(primary, "CHECKPOINT") or run(standby, *has_pages) == [(True,)], "it is on again")
    primary.stop("fast")
    until(lambda: not run(standby, "SELECT 1 FROM pg_stat_wal_receiver"), "the standby is disconnected")
    said = call("enable_pitr", "shop")
    assert (said.code, "The standby receives no WAL" in said.out + said.err) == (0, True), said.err
