"""Where PostgreSQL 19's WAL and history files differ. CI uses values that were recorded from 19rc1."""

import re
import threading
from collections import Counter
from datetime import UTC, datetime

import psycopg
import pytest

from jobs.databases.registration import register
from jobs.models import PitrServer, RecoveryPoint, WorkerProcess
from jobs.models.worker import UPKEEP
from jobs.pitr.recovery.replay import _require_stopped_at
from jobs.pitr.recovery.server_requirements import check_programs
from jobs.pitr.setup.enable import PitrSettings, enable
from jobs.pitr.setup.preflight import PreflightFailed
from jobs.pitr.transactions.naming import user_changes
from jobs.runtime.interface import JobFailed
from pgbr.postgres.servers import features
from pgbr.postgres.wal.indexer import RangeIndex
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.target import Stop
from pgbr.postgres.wal.transactions import NewRelation, SchemaChange
from tests import exact_values, servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import sources
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.into_service import as_owner, shell
from tests.jobs.pitr.recovering import complete_queued, shared_source
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.pitr.test_transaction_counts import watched as watched
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.streamed import waldump
from tests.waiting import until

NOW = datetime.now(UTC)
TABLE, COPY = 16451, 16460
IS_WAITING = "SELECT 1 FROM pg_stat_activity WHERE query LIKE 'REPACK%' AND wait_event = 'relation'"


@pytest.mark.django_db
def test_recovery_is_not_enabled_before_a_host_has_the_programs(monkeypatch):
    monkeypatch.setattr(features, "find_builds", lambda *_folders: [])
    assert not list(check_programs(18)), "The worker downloads them."
    (finding,) = check_programs(19)
    assert finding.level == "stop"
    assert "postgresql-19" in finding.text
    WorkerProcess.objects.create(host="other", pid=1, role=UPKEEP, facts={"recovery_features": {"19": []}})
    assert not list(check_programs(19))


@pytest.mark.exhaustive
@pytest.mark.django_db(transaction=True)
def test_server_gets_no_slot_while_its_programs_are_missing(superuser, monkeypatch):
    server = servers.get(19)
    monkeypatch.setattr(features, "find_builds", lambda *_folders: [])
    database = register(superuser, "new", server.superuser_url(), by=superuser)
    slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'physical'"
    with psycopg.connect(server.superuser_url(), autocommit=True) as session:
        before = session.execute(slots).fetchone()
        with pytest.raises(PreflightFailed, match="programs of PostgreSQL 19 are not installed"):
            enable(database, PitrSettings(), by=superuser)
        assert session.execute(slots).fetchone() == before


@pytest.mark.parametrize("position", ["0/60219D8", "0/060219D8"])
def test_end_of_a_replay_is_compared_as_a_number(tmp_path, position):
    history = tmp_path / "00000003.history"
    history.write_text(
        f"1\t0/03000000\tno recovery target specified\n\n2\t{position}\tbefore LSN {position}\n\n"
    )
    _require_stopped_at(Stop(0x60219D8, 0x6021A00, None), "before", {history})
    _require_stopped_at(Stop(0x6021900, 0x60219D8, None, is_start=True), "after", {history})
    for stop, side in (
        (Stop(0x60219D8, 0x6021A00, None), "after"),
        (Stop(0x60219E0, 0x6021A00, None), "before"),
    ):
        with pytest.raises(JobFailed, match="did not stop at the target"):
            _require_stopped_at(stop, side, {history})


@pytest.mark.parametrize(
    ("locked", "rewritten", "files"),
    [
        ([COPY, 16463, 16464, 16466, TABLE, 16457, 16455, 16456], set(), {}),
        ([TABLE, COPY, 16463, 16464], {TABLE}, {COPY: {"updated": 2, "deleted": 1}}),
    ],
    ids=["REPACK (CONCURRENTLY)", "ALTER TABLE, then UPDATE and DELETE"],
)
def test_only_the_writes_that_a_repack_repeats_are_left_out(locked, rewritten, files):
    copy = NewRelation(f"pg_temp_{TABLE}", 2200, "r", "p")
    change = SchemaChange(16450, 1, NOW, locked=locked, new_relations={COPY: copy})
    rows = RowChanges([734], 1, NOW, True, set(), files={COPY: Counter(inserted=21, updated=2, deleted=1)})
    (found,) = user_changes(RangeIndex(1, 0, 2, 2, events=[change], transactions=[rows]))
    assert found.rewritten == rewritten
    assert found.files == files


@pytest.fixture(scope="module", params=[servers.newer(19)])
def source(request):
    with shared_source(request.param) as server:
        yield server


def repack_during(source, table, statement):
    """Commit a statement while REPACK (CONCURRENTLY) waits for its last lock."""
    url = source.superuser_url(sources.SHOP)
    with psycopg.connect(url) as writer, psycopg.connect(url, autocommit=True) as repacker:
        writer.execute(f"LOCK {table} IN ACCESS SHARE MODE")
        thread = threading.Thread(target=repacker.execute, args=[f"REPACK (CONCURRENTLY) {table}"])
        thread.start()
        until(lambda: run(source, IS_WAITING), "the repack has copied the table")
        writer.execute(statement)
        writer.commit()
        thread.join()


@pytest.mark.django_db
def test_writes_during_a_concurrent_repack_are_listed_once(watched):
    table = f"{watched.schema}.orders"
    repack_during(
        watched.source, table, f"DELETE FROM {table} WHERE id <= 300; UPDATE {table} SET note = 'x'"
    )
    assert watched.summaries("DELETE FROM orders WHERE id <= 500", "REPACK orders", "DELETE FROM orders") == [
        "deleted 300 rows from orders; updated 700 rows in orders",
        "deleted 200 rows from orders",
        "deleted 500 rows from orders",
    ]
    assert not RecoveryPoint.objects.exists()


def test_mistake_during_a_concurrent_repack_is_reverted_and_the_repack_is_not(repairs):
    shop = repairs.start(
        "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 50)"
    )
    since = flushed_lsn(shop.source)
    repack_during(shop.source, "orders", "DELETE FROM orders WHERE id > 20")
    commits = re.findall(r"tx: +(\d+),.*desc: COMMIT ", waldump(shop, since, "Transaction"))
    mistake, repack = (shop.id_of(int(xid), since) for xid in commits[-2:])
    repairs.attempt(f"--transaction={repack}")
    assert shop.run("SELECT count(*) FROM orders") == [20]
    repairs.repair(f"--transaction={mistake}")
    assert shop.run("SELECT id FROM orders ORDER BY id") == list(range(1, 51))


def upgrade(old, new):
    """Run pg_upgrade into the empty server `new`, and start that on the old one's port."""
    old.stop("fast")
    new.stop("fast")
    options = ["--no-sync", "--username", servers.SUPERUSER]
    options += ["-b", old.cluster.tools.bin, "-d", old.cluster.data, "-D", new.cluster.data]
    command = as_owner(new.cluster.tools.bin / "pg_upgrade", *options)
    shell(command, cwd=new.cluster.run, PGPASSWORD=servers.PASSWORDS[servers.SUPERUSER])
    new.port = old.port
    new.start()


@pytest.mark.exhaustive
def test_old_and_new_history_recover_exactly_after_pg_upgrade(transactional_db, make_source, superuser, call):
    old, new = make_source(18), make_source(19)
    new.drop_database(sources.SHOP)
    new.execute(psycopg.sql.SQL("DROP ROLE restorer, app"))
    url, states = old.url(sources.SHOP), []

    def write_and_record(streamer, first):
        exact_values.add_rows(url, first)
        states.append((streamer.catch_up(), exact_values.binary_values(url)))
        run(new if first else old, "DELETE FROM kinds WHERE id % 2 = 0")
        streamer.catch_up()

    exact_values.create_table(url)
    with streaming(protect(register(superuser, "shop", url, by=superuser), superuser)) as streamer:
        write_and_record(streamer, 0)
    upgrade(old, new)
    for words in (("disable_pitr", "shop", "--yes"), ("enable_pitr", "shop")):
        said = call(*words)
        assert said.code == 0, said.err
        assert "could not be dropped" not in said.out
    with streaming(PitrServer.objects.get(major=19, name="shop")) as streamer:
        streamer.back_up()
        write_and_record(streamer, 100)

    assert states[0][1] != states[1][1]
    for moment, expected in states:
        said = call(
            "enqueue_recovery", "shop", "--at", moment.isoformat(), "--into=shop", "--as=copy", "--yes"
        )
        assert said.code == 0, said.err
        complete_queued()
        assert exact_values.binary_values(new.url("copy")) == expected
        new.drop_database("copy")
