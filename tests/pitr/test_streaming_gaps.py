"""Gaps in the stored WAL that no outage causes: a pause of point-in-time recovery, and a new tablespace."""

from datetime import UTC, datetime, timedelta

import pytest

from jobs.models import QueuedJob
from jobs.models.pitr import BaseBackup, WalGap
from jobs.pitr.enable import disable
from jobs.pitr.position import Position
from jobs.pitr.streaming import monitor, resume
from jobs.pitr.windows import windows_of
from tests.pitr.streamed import commit, remove_old_wal, run, stored
from tests.pitr.streaming import protect, run_base_backups, streaming
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_margin(monkeypatch):
    monkeypatch.setattr(monitor, "COMMIT_MARGIN", timedelta(0))


def write_until_stored(source, streamer):
    def is_stored():
        commit(source)
        return stored(streamer.step())[-1].end_lsn > lsn

    lsn = commit(source)
    until(is_stored, "new WAL is stored")


def test_reenabling_pitr_starts_a_new_recovery_window_without_reporting_a_gap(
    transactional_db, shop, source, superuser
):
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        before = streamer.catch_up()
    disable(server, by=superuser)
    remove_old_wal(source)
    assert protect(shop, superuser) == server
    commit(source)
    with streaming(server) as streamer:
        after = streamer.catch_up()
    first, second = windows_of(server)
    assert before in first
    assert after in second
    assert not WalGap.objects.exists()
    assert not QueuedJob.objects.filter(status="pending").exists()

    # Losing WAL after catching up, or WAL that the new base backup needs, is still a gap.
    start_lsn = BaseBackup.objects.latest("consistent_at").start_lsn
    for caught_up_at, next_lsn in ((after, start_lsn), (before, start_lsn + 1)):
        server.caught_up_at = caught_up_at
        resume.record_gap(server, Position(1, 0, 0), next_lsn)
        assert WalGap.objects.all().delete()[0] == 1


def test_new_tablespace_ends_the_recovery_window_until_the_next_base_backup(
    transactional_db, shop, source, superuser
):
    create = "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE fast LOCATION ''"
    run(source, *create, "DROP TABLESPACE fast")
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        before = streamer.catch_up()
        assert not WalGap.objects.exists()
        run(source, *create)
        created = datetime.now(UTC)
    for _ in range(2):  # The second receiver reads the same segment again.
        with streaming(server) as streamer:
            write_until_stored(source, streamer)
        (window,) = windows_of(server)
        assert before <= window.end < created
    assert "tablespace" in WalGap.objects.get().reason
    run(source, "DROP TABLESPACE fast")
    with streaming(server) as streamer:
        run_base_backups()
        after = streamer.catch_up()
    first, second = windows_of(server)
    assert first == window
    assert after in second
