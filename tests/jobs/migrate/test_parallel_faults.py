"""A parallel migration that is interrupted at any step leaves the target unchanged, and nothing behind."""

from __future__ import annotations

import os
import signal
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from jobs.migrate import snapshot
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.migrate.transfer import PartLoader, Transfer
from jobs.models import MigrationJob
from jobs.queue.cancel import cancel
from jobs.queue.reap import reap_dead_worker
from jobs.restore import analyze
from jobs.runtime.control import Stop
from jobs.target import settings
from tests import servers
from tests.jobs.backup.conftest import MakeSource, Source
from tests.jobs.migrate.moves import PARALLEL, TABLES, before, connect, execute
from tests.jobs.restore import overtaking
from tests.jobs.restore.conftest import Restores, completed, number, stray
from tests.processes import mentioning
from tests.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]

# In a copy, pause() sleeps at the step for which a role exists. The rows do not fit into the pipes.
PAUSING = """
CREATE FUNCTION pause(step text, n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
    IF n = 1 AND to_regrole(quote_ident(step || ' {mark}')) IS NOT NULL THEN
        PERFORM pg_sleep(120);
    END IF;
    RETURN n;
END $$;
CREATE TABLE a (n int CHECK (pause('rows', n) = n), text text);
INSERT INTO a SELECT n, repeat('x', 100000) FROM generate_series(1, 300) AS n;
CREATE TABLE b (LIKE a INCLUDING ALL);
INSERT INTO b TABLE a;
CREATE INDEX ON a (pause('indexes', n));
CREATE INDEX ON b (pause('indexes', n));
CREATE MATERIALIZED VIEW v AS SELECT pause('rest', n) FROM a;
"""
MARK = uuid.uuid4().hex[:8]
SESSIONS = "SELECT count({}) FROM pg_stat_activity WHERE application_name = 'pgbr/{}' AND {}"


@pytest.fixture(scope="module")
def source(make_source: MakeSource) -> Source:
    return make_source(17, PAUSING.format(mark=MARK))


@pytest.fixture
def paused(source: Source, step: str) -> Iterator[None]:
    execute(source, f'CREATE ROLE "{step} {MARK}"')
    yield
    execute(source, f'DROP ROLE "{step} {MARK}"')


def tools(job: uuid.UUID) -> dict[int, str]:
    """Return the command line of each of the job's processes."""
    return mentioning(f"PGAPPNAME=pgbr/{job}")


def require_nothing_running(server: servers.TestServer, job: uuid.UUID) -> None:
    until(lambda: not tools(job), "the tools are gone", seconds=20)
    until(lambda: not number(server, "postgres", SESSIONS.format("*", job, "true")), "no session", seconds=20)


@pytest.mark.usefixtures("paused")
@pytest.mark.parametrize(
    ("step", "victim", "words"),
    [
        ("rows", "--section=data", "pg_dump"),
        ("rows", "--exclude-table-data", "pg_dump"),
        ("rows", "list-2", "pg_restore"),
        ("rows", "snapshot", "snapshot was lost"),
        ("rows", "cancel", ""),
        ("indexes", "--jobs=2", "pg_restore"),
        ("indexes", "cancel", ""),
        ("rest", "--use-list", "pg_restore"),
    ],
)
def test_interrupted_parallel_migration_leaves_the_target_unchanged_and_cleans_up(
    restores: Restores, source: Source, monkeypatch: pytest.MonkeyPatch, step: str, victim: str, words: str
) -> None:
    server, transfers = source.server, list[Transfer]()
    before(monkeypatch, Transfer, "run", lambda transfer, _: transfers.append(transfer))
    name = restores.target(server, "CREATE TABLE old AS SELECT 1 AS n")
    order = MigrationOrder(source.url, restores.at(server, name), "replace", name, {}, {"jobs": 2})
    job = enqueue_migration(order, by=restores.backups.user)
    thread = restores.run("migration")
    sleeping = SESSIONS.format("*", job, "wait_event = 'PgSleep'")
    until(
        lambda: number(server, "postgres", sleeping) == (1 if step == "rest" else 2), "it pauses", seconds=30
    )
    progress = transfers[0].snapshot()
    assert progress["bytes"] > 100_000
    assert (progress["share"] >= 0.7) == (step != "rows")

    if victim == "cancel":
        cancel(job, "by the test")
        transfers[0].pipe.control.stop(Stop.CANCEL)
    elif victim == "snapshot":
        holder = f"datname = '{source.name}' AND query NOT LIKE 'COPY%'"
        assert number(server, "postgres", SESSIONS.format("pg_terminate_backend(pid)", job, holder)) == 1
    else:
        os.kill(min(pid for pid, line in tools(job).items() if victim in line), signal.SIGKILL)
    thread.join(60)

    row = MigrationJob.objects.get(id=job)
    assert row.status == ("cancelled" if victim == "cancel" else "failed")
    if words:
        assert words in (row.error or "")
        assert "The target is unchanged." in (row.error or "")
    assert number(server, name, "SELECT n FROM old") == 1
    require_nothing_running(server, job)
    assert not stray(server)
    assert not restores.backups.scratch()


@pytest.fixture(scope="module")
def small(make_source: MakeSource) -> Source:
    views = "CREATE MATERIALIZED VIEW y AS TABLE a; CREATE MATERIALIZED VIEW z AS TABLE b"
    orders = "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n;"
    return make_source(17, f"{TABLES} {orders} GRANT SELECT ON a TO PUBLIC; {views}")


@pytest.mark.parametrize("step", ["locks", "dumps", "list-0", "list-4", "list-5", "analyze", "swap"])
def test_parallel_migration_cancelled_at_any_short_step_leaves_the_target_unchanged(
    restores: Restores, small: Source, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The lists are those of the definitions, of the rest, and of the materialized views."""
    server, transfers, load = small.server, list[Transfer](), PartLoader.load
    name = restores.target(server, "CREATE TABLE old AS SELECT 1 AS n")
    order = MigrationOrder(small.url, restores.at(server, name), "replace", name, {}, {"jobs": 2})
    job = enqueue_migration(order, by=restores.backups.user)

    def stop(*_: object) -> None:
        cancel(job, "by the test")
        transfers[0].pipe.control.stop(Stop.CANCEL)

    def load_or_stop(part: PartLoader, *arguments: Any) -> None:
        if part.list_file and part.list_file.name == step:
            before(monkeypatch, part, "_wait_for_exit", stop)
        load(part, *arguments)

    before(monkeypatch, Transfer, "run", lambda transfer, _: transfers.append(transfer))
    monkeypatch.setattr(PartLoader, "load", load_or_stop)
    with connect(small) as blocker:
        if step == "locks":
            before(monkeypatch, snapshot, "_lock_and_export", lambda *_: blocker.execute("BEGIN; LOCK b"))
        elif step == "dumps":
            before(monkeypatch, Transfer, "_supervise", stop)
        elif step == "analyze":
            before(monkeypatch, analyze, "_analyze_by_table", stop)
        elif step == "swap":
            before(monkeypatch, settings, "apply_settings", stop)
        thread = restores.run("migration")
        if step == "locks":
            waiting = SESSIONS.format("*", job, "wait_event_type = 'Lock'")
            until(lambda: number(server, "postgres", waiting), "it waits for the lock", seconds=30)
            stop()
        thread.join(30)
        assert MigrationJob.objects.get(id=job).status == "cancelled"
        require_nothing_running(server, job)
    assert number(server, name, "SELECT n FROM old") == 1
    assert not stray(server)
    assert not restores.backups.scratch()


@pytest.mark.parametrize(
    "step",
    ["migrate.snapshot._lock_and_export", "migrate.transfer.Transfer._start_dumps",
     "migrate.stream.Stream.read_toc", "migrate.transfer.PartLoader.load", "migrate.stream.Stream.feed",
     "migrate.transfer.Transfer._finish", "list-3", "list-4", "list-5",
     "restore.analyze._analyze_by_table", "target.destination._swap"],
)  # fmt: skip
def test_parallel_migration_of_a_killed_worker_is_rerun_by_another_worker(
    restores: Restores, shop: Source, small: Source, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The lists hold the indexes, the rest and the materialized views."""
    test_pid, wait_for_exit = os.getpid(), PartLoader._wait_for_exit

    def halt_at_list(part: PartLoader, *arguments: Any) -> None:
        if os.getpid() != test_pid and part.list_file and part.list_file.name == step:
            signal.raise_signal(signal.SIGSTOP)
        wait_for_exit(part, *arguments)

    if step.startswith("list-"):
        shop = small
        monkeypatch.setattr(PartLoader, "_wait_for_exit", halt_at_list)
    monkeypatch.setitem(overtaking.WAYS, "parallel", ("migration", "replace", {}, {"jobs": 2}))
    scene = overtaking.Overtaking(restores, shop, "parallel")
    job, name = scene._order()
    with scene._worker(job, "killed", step):
        assert stray(shop.server)
    require_nothing_running(shop.server, job.id)
    assert scene._rows(name) == 1

    reap_dead_worker("killed")
    restores.run("migration").join(60)
    assert completed(MigrationJob.objects.get(id=job.id)).log.startswith(PARALLEL)
    assert scene._rows(name) == 50
    assert not stray(shop.server)
