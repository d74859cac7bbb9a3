"""A source that has lost the history file of its timeline."""

from datetime import UTC, datetime

import psycopg
import pytest

from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.models import BackupJob, PitrServer, WalTimeline
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.wal.continuity import why_not_continued
from jobs.pitr.windows import windows_of
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.wal.receive import identify
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources
from tests.jobs.pitr.into_service import as_owner, recovered, shell
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.stored import folder_storage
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


def test_the_advised_history_file_is_imported_and_recovered(make_source, superuser, tmp_path, call):
    source = make_source(17)
    promote(source)
    run(source, "CREATE TABLE orders AS SELECT 1 AS id")
    database = register(superuser, "shop", source.url("shop"), by=superuser)
    lose_history_and_follow_advice(source, database, tmp_path)
    server = protect(database, superuser, storage=folder_storage(tmp_path / "storage"))
    with streaming(server) as live:
        run(source, "INSERT INTO orders VALUES (2)")
        live.catch_up()
    BackupJob.objects.all().delete()
    PitrServer.objects.all().delete()

    (imported,) = import_servers(server.storage, by=superuser).servers

    at = windows_of(imported.server)[-1].end.isoformat()
    said = call("enqueue_recovery", "shop", "--at", at, "--into", "shop", "--as", "back", "--no-owner")
    assert said.code == 0, said.err
    complete_queued()
    with psycopg.connect(source.superuser_url("back")) as conn:
        assert conn.execute("SELECT id FROM orders ORDER BY id").fetchall() == [(1,), (2,)]
    assert WalTimeline.objects.get().history == "# unknown\n"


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
    # With the slot in the new timeline's first segment, no request for WAL fails and reveals a gap.
    run(
        source,
        "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots",
    )
    promote(source)
    promoted = datetime.now(UTC)

    lose_history_and_follow_advice(source, database, tmp_path)

    start_worker()
    until(lambda: has_window_after(promoted), "a base backup has opened a new window")
    run(source, "INSERT INTO orders VALUES (2)")
    end = wait_until_stored(PitrServer.objects.get(enabled=True))
    with recovered(call, source, end) as ask:
        assert ask("SELECT id FROM orders ORDER BY id") == [1, 2]


@pytest.mark.parametrize("major", [18, servers.newer(sources.FIXED_17)])
def test_advice_does_not_harm_a_server_that_summarizes_its_wal(make_source, superuser, tmp_path, major):
    source = make_source(major)
    # Like pgbr's slot, which cannot advance without the file, it keeps WAL of the first timeline.
    run(source, "SELECT pg_create_physical_replication_slot('kept', true)", "CREATE TABLE orders (id int)")
    promote(source)
    run(source, "SELECT pg_switch_wal()", "CHECKPOINT")
    database = register(superuser, "shop", source.url("shop"), by=superuser)

    lose_history_and_follow_advice(source, database, tmp_path)

    sources.configure(source, summarize_wal="on")
    until(lambda: has_summarized(source, "summarized_tli = 2"), "the summarizer has reached timeline 2")
    run(source, "INSERT INTO orders VALUES (1)", "CHECKPOINT", "INSERT INTO orders VALUES (2)")
    source.stop("immediate")
    source.start()
    ((lsn,),) = run(source, "SELECT pg_current_wal_lsn()")
    run(source, "INSERT INTO orders VALUES (3)", "CHECKPOINT")
    until(lambda: has_summarized(source, f"summarized_lsn >= '{lsn}'"), "the summarizer has caught up")
    assert run(source, "SELECT id FROM orders ORDER BY id") == [(1,), (2,), (3,)]


def test_a_made_up_switch_before_the_stored_wal_starts_a_new_history(make_source, superuser, tmp_path):
    source = make_source(17)
    database = register(superuser, "shop", source.url("shop"), by=superuser)
    server = protect(database, superuser)
    with streaming(server) as live:
        live.catch_up()
    promote(source)

    (source.cluster.data / "pg_wal/00000002.history").write_text("1\t0/1\tunknown\n")

    assert "starts before the stored WAL" in why_not_continued(server, conninfo_for(database), tmp_path)


def has_summarized(source, condition):
    return run(source, f"SELECT {condition} FROM pg_get_wal_summarizer_state()") == [(True,)]


def has_window_after(moment):
    server = PitrServer.objects.filter(enabled=True).first()
    return server is not None and any(window.end > moment for window in windows_of(server))
