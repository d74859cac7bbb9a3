"""Incremental base backups of a real server: refusals and lost links."""

import shutil

import pytest

from dashboard.health.pitr_problems import problems_of
from jobs.catalog.sweep.task import sweep_storage
from jobs.databases.registration import register
from jobs.pitr.base_backup.lineage import SUMMARIZE_SQL
from jobs.pitr.retention import prune
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import stored
from tests.jobs.pitr.base_backups import start_queued
from tests.jobs.pitr.importing import lose_metadata
from tests.jobs.pitr.into_service import recovered
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
ORDERS = "SELECT id FROM orders ORDER BY id"


@pytest.mark.parametrize("major", [18, 17])
@pytest.mark.usefixtures("unsafe_incrementals")
def test_refused_incremental_or_lost_link_leads_to_a_full_backup(
    make_source, superuser, call, tmp_path, major
):
    source, storage = make_source(major), stored.folder_storage(tmp_path / "storage")
    run(source, "CREATE TABLE orders AS SELECT 1 AS id")
    shop = register(superuser, "shop", source.url("shop"), by=superuser)
    server = protect(shop, superuser, storage=storage)
    with streaming(server) as streamer:

        def ask_for_incremental():
            job_id = call("enqueue_base_backup", "shop", "--incremental", "--json").objects[0]["id"]
            backup = streamer.finish(start_queued())
            assert backup.status == "completed", backup.error
            streamer.catch_up()
            (status,) = call("pitr_status", "shop", "--json").objects
            assert status["base_backups"][-1]["id"] == job_id
            return backup, status["base_backups"][-1]

        streamer.catch_up()
        backup, shown = ask_for_incremental()
        assert (shown["kind"], "summarize_wal" in shown["full_because"]) == ("full", True)
        assert shown["full_because"] in backup.log

        run(source, *SUMMARIZE_SQL.split("; "), "CHECKPOINT")
        full, shown = ask_for_incremental()  # The WAL since the last backup may be summarized or not.
        run(source, "INSERT INTO orders VALUES (2)")
        link, shown = ask_for_incremental()
        assert (shown["kind"], shown["parent"]) == ("incremental", str(full.id))
        run(source, "INSERT INTO orders VALUES (3)")
        last, shown = ask_for_incremental()
        assert (shown["parent"], last.size < backup.size / 2) == (str(link.id), True)

        stored.path_of(server, link.storage_key).unlink()
        sweep_storage(storage)
        assert [problem.kind.short_key for problem in problems_of(server)] == ["broken_chain"]
        with recovered(call, source, streamer.catch_up()) as ask:
            assert ask(ORDERS) == [1, 2, 3]
        prune(server)
        replacement = streamer.finish(start_queued())
        assert (replacement.status, replacement.base.parent_id) == ("completed", None)

        run(source, "INSERT INTO orders VALUES (4)", "CHECKPOINT")
        run(source, "SELECT pg_reload_conf()")  # This wakes the summarizer.
        end = replacement.manifest["end_lsn"]
        summarized = f"SELECT 1 FROM pg_available_wal_summaries() WHERE end_lsn > '{end}'"
        until(lambda: run(source, summarized), "the WAL is summarized")
        for path in source.cluster.data.glob("pg_wal/summaries/*.summary"):
            path.unlink()
        _, shown = ask_for_incremental()
        assert (shown["kind"], "summaries" in shown["full_because"]) == ("full", True)


@pytest.mark.usefixtures("unsafe_incrementals")
def test_backup_into_an_emptied_storage_is_full_and_can_be_imported(source, shop, superuser, call, tmp_path):
    run(source, *SUMMARIZE_SQL.split("; "), "CREATE TABLE orders AS SELECT 1 AS id")
    storage = stored.folder_storage(tmp_path / "storage")
    with streaming(protect(shop, superuser, storage=storage)) as streamer:
        streamer.catch_up()
        shutil.rmtree(tmp_path / "storage" / "pitr")
        assert "file is missing" in streamer.back_up(incremental=True).log
        run(source, "INSERT INTO orders VALUES (2)")
        streamer.catch_up()
    lose_metadata()
    call("import_storage", storage.name)
    with recovered(call, source, "latest") as ask:
        assert ask("SELECT id FROM orders ORDER BY id") == [1, 2]
