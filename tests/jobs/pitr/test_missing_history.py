"""A source that has lost the history file of its timeline."""

from datetime import UTC, datetime

import pytest

from jobs.databases.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.models import PitrServer
from jobs.pitr.windows import windows_of
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.wal.receive import identify
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.into_service import as_owner, recovered, shell
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming, wait_until_stored
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def promote(source):
    source.stop("fast")
    (source.cluster.data / "standby.signal").touch()
    source.start()
    run(source, "SELECT pg_promote()", "CHECKPOINT")


def lose_history_and_follow_advice(source, database, folder):
    max(source.cluster.data.glob("pg_wal/*.history")).unlink()
    with pytest.raises(QueryFailed, match="If no copy exists") as failure:
        identify(conninfo_for(database), folder)
    shell(as_owner("sh", "-c", str(failure.value).split("`")[1]), cwd=source.cluster.data)


def test_advice_for_a_missing_history_file_leads_to_a_recovery(make_source, superuser, tmp_path, call):
    source = make_source(17)
    promote(source)
    run(source, "CREATE TABLE orders AS SELECT 1 AS id")
    database = register(superuser, "shop", source.url("shop"), by=superuser)

    lose_history_and_follow_advice(source, database, tmp_path)

    with streaming(protect(database, superuser)) as live:
        run(source, "INSERT INTO orders VALUES (2)")
        end = live.catch_up()
    with recovered(call, source, end) as ask:
        assert ask("SELECT id FROM orders ORDER BY id") == [1, 2]


@pytest.mark.parametrize("stored_timeline", [1, 2])
def test_advice_also_works_for_a_server_with_stored_wal(
    make_source, superuser, tmp_path, call, start_worker, stored_timeline
):
    source = make_source(17)
    if stored_timeline == 2:
        promote(source)
    run(source, "CREATE TABLE orders AS SELECT 1 AS id")
    database = register(superuser, "shop", source.url("shop"), by=superuser)
    with streaming(protect(database, superuser)) as live:
        live.catch_up()
    promote(source)
    promoted = datetime.now(UTC)

    lose_history_and_follow_advice(source, database, tmp_path)

    start_worker()
    until(lambda: has_window_after(promoted), "a base backup has opened a new window")
    run(source, "INSERT INTO orders VALUES (2)")
    end = wait_until_stored(PitrServer.objects.get(enabled=True))
    with recovered(call, source, end) as ask:
        assert ask("SELECT id FROM orders ORDER BY id") == [1, 2]


def has_window_after(moment):
    server = PitrServer.objects.filter(enabled=True).first()
    return server is not None and any(window.end > moment for window in windows_of(server))
