"""A source that writes other WAL at stored positions gets a new window, and its old history is kept."""

import os
import shutil
import signal
from contextlib import closing
from datetime import UTC, datetime

import psycopg
import pytest

from dashboard.health.pitr_problems import problems_of
from dashboard.resources.databases import DATABASES
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage
from jobs.models import BackupJob
from jobs.models.pitr import BaseBackup, PitrServer, WalFile, WalGap
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.setup.enable import PitrSettings, disable, enable
from jobs.pitr.windows import windows_of
from pgbr.crypto import age
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.wal.lsn import parse_lsn
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.histories import (
    current,
    promote,
    reset,
    snapshot,
    step_until_replaced,
    stream_until_replaced,
)
from tests.jobs.pitr.histories import pristine as pristine
from tests.jobs.pitr.histories import source as source
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.stored import folder_storage
from tests.jobs.pitr.streamed import SEGMENT, commit, fill_segments, remove_old_wal, run, slot_state, stored
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.waiting import until

pytestmark = pytest.mark.slow


def insert(source, first, last):
    run(source, *(f"INSERT INTO orders VALUES ({number})" for number in range(first, last + 1)))


def position(source):
    return parse_lsn(run(source, "SELECT pg_current_wal_flush_lsn()::text")[0][0])


def store(server):
    with streaming(server) as streamer:
        return streamer.catch_up()


def rows_of(server):
    return list(WalFile.objects.filter(server=server).order_by("pk").values())


def encrypt(by):
    """Encrypt the storage to a key that pgbr does not have."""
    set_encryption(default_storage(), [age.public_key(age.generate_key())], by=by)


def recovered(call, source, name, *target):
    said = call("enqueue_recovery", "shop", *target, "--into", "shop", "--as", name, "--yes")
    assert said.code == 0, said.err
    complete_queued()
    with psycopg.connect(source.superuser_url(name)) as conn:
        return [row[0] for row in conn.execute("SELECT id FROM orders ORDER BY 1")], said.err


def test_both_wal_histories_of_a_server_reset_to_a_snapshot_are_recovered_and_imported(
    transactional_db, shop, source, superuser, call, tmp_path
):
    old = protect(shop, superuser, keep_days=3, drill_cron="", storage=folder_storage(tmp_path / "storage"))
    PitrServer.objects.update(managed_by="pgbr.toml")
    insert(source, 0, 0)
    copy = snapshot(source)
    insert(source, 1, 100)
    before = store(old)
    files = rows_of(old)
    reset(source, copy)
    insert(source, 1001, 1200)
    assert files[-1]["end_lsn"] < position(source) < (files[-1]["end_lsn"] // SEGMENT + 1) * SEGMENT

    enqueue_base_backup(old, by=superuser)
    with pytest.raises(AssertionError, match="differs from the stored WAL"):
        run_base_backups()
    new = stream_until_replaced(old)

    assert rows_of(old) == files
    assert BaseBackup.objects.count() == 1
    assert (new.name, new.keep_days, new.managed_by, new.user) == ("shop", 3, "pgbr.toml", superuser)
    with streaming(new) as streamer:
        streamer.step()
        run_base_backups(streamer)
        commit(source)
        after = streamer.catch_up()
    assert run(source, "SELECT slot_name::text FROM pg_replication_slots") == [(new.slot_name,)]
    (gap,) = [problem for problem in problems_of(new) if problem.kind.short_key == "gap"]
    assert old.name.startswith("shop-until-")
    assert old.name in gap.detail
    assert problems_of(old) == []
    rows, said = recovered(call, source, "earlier", "--at", before.isoformat())
    assert (rows, old.name in said) == (list(range(101)), True)
    rows, said = recovered(call, source, "later", "--at", after.isoformat())
    assert (rows, old.name in said) == ([0, *range(1001, 1201)], False)

    starts = {each.name: windows_of(each)[0].start for each in (old, new)}
    BackupJob.objects.all().delete()
    PitrServer.objects.all().delete()
    imported = [found.server for found in import_servers(old.storage, by=superuser).servers]
    assert {each.name: windows_of(each)[0].start for each in imported} == starts


@pytest.mark.parametrize(
    ("segments", "is_encrypted", "has_digests"),
    [
        pytest.param(0, False, True, id="behind"),
        pytest.param(3, True, True, id="segments ahead and encrypted"),
        pytest.param(1, False, False, id="earlier release"),
        pytest.param(1, True, False, id="earlier release and encrypted"),
    ],
)
def test_wal_streaming_continues_after_a_crash_but_starts_a_new_history_after_a_reset(
    shop, source, superuser, segments, is_encrypted, has_digests
):
    if is_encrypted:
        encrypt(superuser)
    server = enable(shop, PitrSettings(), by=superuser)
    copy = snapshot(source)
    for _ in range(2):
        insert(source, 1, 20)
        store(server)
        if not has_digests:
            WalFile.objects.update(digests=None)
        source.stop()
        source.start()
    # An encrypted file without digests cannot be compared byte by byte, so it is not superseded.
    assert len(stored(server)) == 1 or (is_encrypted and not has_digests)
    assert WalFile.objects.exclude(delete_after=None).exists() == (has_digests or not is_encrypted)
    files = rows_of(server)
    reset(source, copy)
    if segments:
        fill_segments(source, segments)
    stream_until_replaced(server)
    assert rows_of(server) == files


def test_source_reset_that_reaches_the_same_wal_segment_boundary_starts_a_new_history(
    shop, source, superuser
):
    server = enable(shop, PitrSettings(), by=superuser)
    copy = snapshot(source)
    with streaming(server) as streamer:
        fill_segments(source, 1)
        streamer.catch_up()
        files = rows_of(server)
        reset(source, copy)
        fill_segments(source, 1)
        restart_lsn = slot_state(source, server).restart_lsn
        streamer.monitor.step()
        assert slot_state(source, server).restart_lsn == restart_lsn
        step_until_replaced(streamer)
    assert rows_of(server) == files


@pytest.mark.parametrize("is_reset", [False, True], ids=["restarted", "reset"])
def test_wal_after_a_recycled_segment_continues_the_history_only_if_the_slot_survived(
    shop, source, superuser, is_reset
):
    copy = snapshot(source)
    server = enable(shop, PitrSettings(), by=superuser)

    def end_at_a_boundary():
        commit(source)
        with streaming(server) as streamer:
            streamer.catch_up()
            run(source, "SELECT pg_switch_wal()")
            end = -position(source) % SEGMENT + position(source)
            until(lambda: streamer.step() and slot_state(source, server).restart_lsn == end, "it is stored")
        return end

    end = end_at_a_boundary()
    if is_reset:
        reset(source, copy)
        fill_segments(source, 1)
    run(source, "CHECKPOINT")
    assert run(source, "SELECT min(name) FROM pg_ls_waldir()") == run(
        source, f"SELECT pg_walfile_name('0/0'::pg_lsn + {end + 1})"
    )
    if is_reset:
        stream_until_replaced(server)
    else:
        store(server)
        assert not WalGap.objects.exists()


def test_source_reset_is_a_wal_gap_if_the_last_stored_position_was_recycled(shop, source, superuser):
    copy = snapshot(source)
    server = enable(shop, PitrSettings(), by=superuser)
    insert(source, 1, 5)
    store(server)
    files = rows_of(server)
    reset(source, copy)
    remove_old_wal(source)
    store(server)
    assert rows_of(server)[: len(files)] == files
    assert stored(server)[len(files)].start_lsn > files[-1]["end_lsn"]
    assert "is missing" in WalGap.objects.get().reason


def test_timeline_that_branches_from_diverged_wal_starts_a_new_history(shop, source, superuser):
    encrypt(superuser)
    server = enable(shop, PitrSettings(), by=superuser)
    first = snapshot(source)
    fill_segments(source, 2)
    store(server)
    reset(source, first)
    fill_segments(source, 1)
    insert(source, 1, 50)
    promote(source, snapshot(source))
    stream_until_replaced(server)
    assert not stored(server, timeline=2)


def test_reenabling_pitr_on_a_server_reset_to_a_snapshot_starts_a_new_history(shop, source, superuser):
    server = enable(shop, PitrSettings(), by=superuser)
    copy = snapshot(source)
    insert(source, 1, 5)
    store(server)
    disable(server, by=superuser)
    reset(source, copy)
    insert(source, 11, 50)
    assert enable(shop, PitrSettings(), by=superuser) != server


def test_a_base_backup_is_not_completed_with_the_wal_of_another_history(
    transactional_db, shop, source, superuser
):
    server = enable(shop, PitrSettings(), by=superuser)
    store(server)
    copy = snapshot(source)  # It has all the WAL that is stored.
    run_base_backups()
    reset(source, copy)
    fill_segments(source, 3)
    stream_until_replaced(server)
    assert windows_of(server) == []


def test_lagging_standby_or_old_primary_is_reported_without_changing_the_stored_wal(shop, source, superuser):
    server = enable(shop, PitrSettings(), by=superuser)
    lagging = snapshot(source)
    commit(source)
    store(server)
    primary = snapshot(source)
    promote(source, primary)
    store(server)
    files = rows_of(server)
    for copy, is_standby, error in (
        (lagging, True, "standby that is behind"),
        (primary, False, "timeline 2"),
    ):
        reset(source, copy, standby=is_standby)
        with streaming(server) as streamer:
            assert error in streamer.step().error
    assert (current(), rows_of(server)) == (server, files)

    assert "delete" not in server.error
    disable(server, by=superuser)
    store(enable(shop, PitrSettings(), by=superuser))
    assert rows_of(server) == files


@pytest.mark.parametrize("is_same_branch", [True, False], ids=["same branch", "other branch"])
def test_different_timeline_that_reuses_a_stored_timeline_id_starts_a_new_history(
    shop, source, superuser, is_same_branch
):
    server = enable(shop, PitrSettings(), by=superuser)
    first = snapshot(source)
    second = first if is_same_branch else snapshot(source)
    store(server)
    promote(source, first)
    insert(source, 1, 5)
    store(server)
    files = rows_of(server)
    promote(source, second)
    insert(source, 11, 50)
    store(stream_until_replaced(server))
    assert rows_of(server) == files


def test_both_histories_are_recoverable_after_switching_to_a_lower_recovered_timeline(
    transactional_db, shop, source, superuser, call
):
    old, folder = protect(shop, superuser), source.cluster.data.parent
    insert(source, 1, 1)
    moment = datetime.now(UTC).isoformat()
    insert(source, 2, 2)
    store(old)
    for name in ("copy-lower", "copy-higher"):
        said = call("recover_server", "shop", "--at", moment, "--to", str(folder / name))
        assert said.code == 0, said.err
        for file in source.cluster.data.glob("*.conf"):
            shutil.copy(file, folder / name)

    reset(source, folder / "copy-higher")
    insert(source, 3, 3)
    higher = store(old)
    reset(source, folder / "copy-lower")
    insert(source, 4, 4)
    source.stop("fast")
    source.port = free_port()
    source.start()
    DATABASES.update(shop, {"url": source.url("shop")}, by=superuser)
    new = stream_until_replaced(old)
    with streaming(new) as streamer:
        streamer.step()
        run_base_backups(streamer)
        lower = streamer.catch_up()

    assert recovered(call, source, "higher", "--at", higher.isoformat())[0] == [1, 3]
    assert recovered(call, source, "lower", "--at", lower.isoformat())[0] == [1, 4]


@pytest.mark.parametrize("is_promoted", [False, True], ids=["crash", "failover"])
def test_torn_last_wal_record_after_a_crash_or_failover_causes_no_gap_or_new_history(
    shop, source, superuser, is_promoted
):
    encrypt(superuser)
    server = enable(shop, PitrSettings(), by=superuser)
    ((writer,),) = run(source, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'")
    with streaming(server) as streamer, closing(psycopg.connect(source.superuser_url())) as conn:
        streamer.catch_up()
        # Only the whole pages of a record are flushed, until a commit or the background writer adds another.
        os.kill(writer, signal.SIGSTOP)
        try:
            conn.execute(f"SELECT pg_logical_emit_message(true, 'test', repeat('x', {SEGMENT}))")
            until(lambda: stored(streamer.step())[-1].end_lsn % SEGMENT == 0, "it is stored", seconds=30)
        finally:
            os.kill(writer, signal.SIGCONT)
        source.stop()
    assert stored(server)[-1].records_end_lsn < stored(server)[-1].end_lsn
    if is_promoted:
        (source.cluster.data / "standby.signal").touch()
    source.start()
    run(source, *["SELECT pg_promote()"] * is_promoted, "INSERT INTO orders VALUES (1)")
    store(server)
    store(server)
    assert (current(), WalGap.objects.count()) == (server, 0)
