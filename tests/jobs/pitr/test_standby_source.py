"""While the URL leads to a standby, pgbr claims no more than the stored commits prove."""

import os
import signal
from datetime import UTC, datetime, timedelta

import pytest

from dashboard.health import pitr_problems as problems
from jobs.access.secrets import encrypt
from jobs.databases.registration import register
from jobs.pitr.monitoring.status import status_of
from jobs.pitr.windows import windows_of
from tests.alerts import pitr_alerts
from tests.jobs.pitr import sources
from tests.jobs.pitr.streamed import commit, run, stored
from tests.jobs.pitr.streaming import protect, streaming
from tests.proxy import Proxy
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def standby(source):
    with sources.standby_of(source) as server:
        run(server, "ALTER SYSTEM SET wal_keep_size = '1GB'", "SELECT pg_reload_conf()")
        yield server


def problem_of(streamer, text):
    def find():
        streamer.claim.renew()
        return next((one for one in problems.problems_of(streamer.step()) if text in one.detail), None)

    return until(find, f"a problem says {text!r}", seconds=30)


def assert_current_after_a_commit(streamer, source):
    def is_current():
        streamer.claim.renew()
        commit(source)
        return not problems.problems_of(streamer.step()) and streamer.server.caught_up_at > began

    began = datetime.now(UTC)
    until(is_current, "new commits count as stored")


def test_stalled_or_disconnected_standby_is_reported_and_does_not_extend_the_window(
    source, standby, superuser, monkeypatch
):
    monkeypatch.setattr(problems, "MAX_LAG", timedelta(seconds=2))
    with Proxy(("127.0.0.1", source.port)) as proxy:
        url = source.url(sources.SHOP).replace(f":{source.port}/", f":{proxy.port}/")
        server = protect(register(superuser, "shop", url, by=superuser), superuser)
        with streaming(server) as streamer:
            streamer.catch_up()
            end = stored(server)[-1].end_lsn
            until(lambda: run(standby, f"SELECT pg_last_wal_replay_lsn() - '0/0' >= {end}")[0][0], "replayed")
            proxy.redirect(("127.0.0.1", standby.port))
            proxy.cut()
            assert_current_after_a_commit(streamer, source)

            # An idle primary and a stalled receiver look the same, and the warning says so.
            idle = problem_of(streamer, "Nothing is missing if the primary has been idle")
            assert (idle.kind.short_key, idle.is_warning, status_of(server).state) == (
                "standby",
                True,
                "streaming",
            )
            assert_current_after_a_commit(streamer, source)

            ((pid,),) = run(standby, "SELECT pid FROM pg_stat_wal_receiver")
            os.kill(pid, signal.SIGSTOP)
            try:
                stalled_at = datetime.now(UTC)
                commit(source)
                problem_of(streamer, "its replication has stalled or is behind")
                assert [one.subject for one in pitr_alerts()] == [f"pitr standby {server.pk}"]

                # This role can also see when the last message arrived.
                run(standby, "ALTER SYSTEM SET wal_receiver_timeout = '1s'", "SELECT pg_reload_conf()")
                source.stop("immediate")
                assert not streamer.step().error
                proxy.cut()
                streamer.server.database.sealed_url = encrypt(standby.superuser_url(sources.SHOP))
                streamer.server.database.save()
                assert problem_of(streamer, "has received nothing").kind.short_key == "not_streaming"
                assert max(windows_of(server)[-1].end, server.caught_up_at) < stalled_at
                stopped_at = datetime.now(UTC)
            finally:
                os.kill(pid, signal.SIGCONT)
            streamer.server.database.sealed_url = encrypt(url)
            streamer.server.database.save()

            assert "current primary" in problem_of(streamer, "is not streaming from a primary").detail
            assert status_of(server).state == "failing"
            assert max(windows_of(server)[-1].end, server.caught_up_at) < stopped_at

            source.start()
            proxy.redirect(("127.0.0.1", source.port))
            proxy.cut()
            assert streamer.catch_up() in windows_of(server)[-1]
            assert not server.is_standby
