"""A period with wal_level=minimal is a gap, which a base backup follows."""

from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import problems_of
from jobs.models.pitr import WalGap
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.pitr.setup.enable import disable
from jobs.pitr.source import slot
from jobs.pitr.streaming import monitor, receiver, uploader
from jobs.pitr.windows import windows_of
from pgbr.storage.base import StoreError
from tests.jobs.pitr import sources
from tests.jobs.pitr.indexing import Follower
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_delays(monkeypatch):
    monkeypatch.setattr(monitor, "COMMIT_MARGIN", timedelta(0))
    monkeypatch.setattr(receiver, "GAP_CHECK_SECONDS", 0)


def enter_minimal(source):
    """Drop the slots, because the server would refuse to start with one."""
    run(source, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    sources.configure(source, wal_level="minimal", max_wal_senders="0", wal_keep_size="1GB")


def leave_minimal(source):
    sources.configure(source, wal_level="replica", max_wal_senders="10")


def recovered_rows(server, shop, source, at, name):
    enqueue_recovery(RecoveryOrder(server, sources.SHOP, at, None, shop, "new", name), by=server.user)
    complete_queued()
    with psycopg.connect(source.superuser_url(name)) as conn:
        return [number for (number,) in conn.execute("SELECT n FROM t ORDER BY n")]


def test_period_with_wal_level_minimal_ends_the_recovery_window_and_a_new_one_follows(
    transactional_db, shop, source, superuser, monkeypatch
):
    sources.configure(source, wal_keep_size="1GB")
    run(source, "SET ROLE app", "CREATE TABLE t AS SELECT 1 AS n")
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        streamer.catch_up()
    run(source, "INSERT INTO t VALUES (2)")  # It arrives in the same read as the whole period.
    enter_minimal(source)
    entered = datetime.now(UTC)
    run(source, "INSERT INTO t VALUES (3)")
    with streaming(server) as streamer:
        assert "Set wal_level to replica" in streamer.step().error
        leave_minimal(source)
        with monkeypatch.context() as outage:
            outage.setattr(uploader, "store_range", refuse)
            until(lambda: "is down" in streamer.step().error, "an upload has failed")
        streamer.catch_up()
    (first,) = windows_of(server)
    assert first.end < entered
    (gap,) = [problem for problem in problems_of(server) if problem.kind is pitr_kinds.GAP]
    assert "wal_level=minimal" in gap.detail

    run(source, "INSERT INTO t VALUES (4)")
    with streaming(server) as streamer:  # It reads the same segment again, and then stores its end.
        streamer.catch_up()
        run_base_backups(streamer)
        after = streamer.catch_up()
    assert windows_of(server)[0] == first
    assert WalGap.objects.count() == 1
    with psycopg.connect(source.superuser_url()) as conn:
        assert slot.state(conn, server.slot_name)
    assert recovered_rows(server, shop, source, first.end, "before") == [1, 2]
    assert recovered_rows(server, shop, source, after, "after") == [1, 2, 3, 4]


def refuse(*_, **__):
    raise StoreError("The storage is down.", transient=True)


def test_base_backup_right_after_wal_level_minimal_starts_a_new_recovery_window(
    transactional_db, shop, source, superuser
):
    sources.configure(source, wal_keep_size="1GB")
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        before = streamer.catch_up()
    disable(server, by=superuser)
    enter_minimal(source)
    leave_minimal(source)
    protect(shop, superuser)
    with streaming(server) as streamer:
        after = streamer.catch_up()
    first, second = windows_of(server)
    assert before in first
    assert after in second


def test_recovery_across_wal_level_minimal_fails_and_advises_a_new_base_backup(
    transactional_db, superuser, tmp_path
):
    with shared_source(14) as source:
        shop = Protected(source, superuser, tmp_path)
        shop.back_up()
        follower = Follower(source, tmp_path)
        enter_minimal(source)
        leave_minimal(source)
        shop.run("CREATE TABLE t AS SELECT 1 AS n")
        assert len([each for index in follower.catch_up() for each in index.barriers]) == 1
        error = shop.attempt(shop.store()).error
        assert "ran for a while with wal_level=minimal" in error
        assert "pitr base-backup" in error
        shop.store()
        shop.back_up()
        shop.recover(shop.store())
        assert shop.run("SELECT n FROM t", "copy") == [1]
