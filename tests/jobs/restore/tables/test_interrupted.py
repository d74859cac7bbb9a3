"""An in-place restore that is killed or cancelled loses nothing, and is never applied twice."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.models import RestoreJob
from jobs.queue.claim import claim
from jobs.restore.tables.in_place_restore import COMMIT_UNKNOWN
from jobs.runtime.control import Stop, Stopped
from jobs.target.commit import CommitUnknown
from jobs.target.tables.transaction import Transaction
from jobs.undo import reconcile
from jobs.worker.runner import JobRun
from tests.conftest import StartWorker
from tests.jobs.restore.tables.conftest import ORDERS, Live, MakeLive
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# Inserting the third order waits for an advisory lock, by which time the old rows are deleted.
GATED = f"""{ORDERS}
CREATE FUNCTION gate(id int) RETURNS bool LANGUAGE plpgsql AS $$
BEGIN IF id = 3 THEN PERFORM pg_advisory_xact_lock_shared(7); END IF; RETURN true; END $$;
ALTER TABLE orders ADD CHECK (gate(id));
"""
AT_GATE = """SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND wait_event = 'advisory'
AND query LIKE 'INSERT INTO "public"."orders"%'"""
WAIT = ("--table=orders", "--lock-timeout=0")


@pytest.fixture
def live(make_live: MakeLive) -> Live:
    live = make_live(GATED)
    live.run("UPDATE orders SET note = 'damaged'")
    return live


@contextmanager
def gate_closed(live: Live) -> Iterator[None]:
    with live.connect() as session:
        session.execute("SELECT pg_advisory_lock(7)")
        yield


def notes(live: Live) -> list[str]:
    return list(live.ask("SELECT DISTINCT left(note, 5) FROM orders"))


def test_in_place_restore_of_a_killed_worker_rolls_back_and_another_worker_completes_it(
    live: Live, start_worker: StartWorker, tool_folders: list[str]
) -> None:
    damaged = live.state()
    with gate_closed(live):
        job = live.order(*WAIT)
        worker = start_worker("--queue", "restore", PGBR_PG_BIN=":".join(tool_folders))
        until(lambda: live.ask(AT_GATE), "the restore has deleted the rows and is inserting")
        worker.kill_all()

    assert (live.state(), live.undo_tables()) == (damaged, [])
    start_worker("--queue", "restore", PGBR_PG_BIN=":".join(tool_folders))
    row = until(lambda: RestoreJob.objects.filter(id=job).exclude(completed_at=None).first(), "the job ends")
    assert (row.status, row.error, notes(live)) == ("completed", None, ["order"])
    live.undo(row)
    assert live.state() == damaged


def test_cancelled_in_place_table_restore_changes_nothing(live: Live) -> None:
    damaged = live.state()
    with gate_closed(live):
        job = live.order(*WAIT)
        (claimed,) = claim("restore", 1, "tests")
        run = JobRun(claimed, KindProcessor())
        thread = threading.Thread(target=run.run)
        thread.start()
        until(lambda: live.ask(AT_GATE), "the restore is inserting")
        services.cancel_job(job, by=live.database.user)
        run.control.stop(Stop.CANCEL)
        thread.join(120)

    reconcile.reconcile_finished_jobs()
    row = RestoreJob.objects.get(id=job)
    assert (row.status, row.kept_name, row.temporary_name) == ("cancelled", None, None)
    assert (live.state(), live.undo_tables()) == (damaged, [])


@contextmanager
def failing_after_commit(monkeypatch: pytest.MonkeyPatch, error: Exception) -> Iterator[None]:
    commit = Transaction.commit

    def commit_and_fail(transaction: Transaction, *arguments: Any) -> None:
        commit(transaction, *arguments)
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(Transaction, "commit", commit_and_fail)
        yield


def test_a_restore_that_is_requeued_after_its_commit_is_not_repeated(
    live: Live, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = live.order("--table=orders")
    with failing_after_commit(monkeypatch, Stopped(Stop.SHUTDOWN)):
        live.restores.run("restore").join(120)
    live.run("INSERT INTO orders (note) VALUES ('order written since')")

    row = live.restores.finish(job)

    assert (row.status, row.temporary_name) == ("completed", None)
    assert live.ask("SELECT count(*) FROM orders") == [6]
    live.undo(row)
    assert notes(live) == ["damag"]


def test_table_restore_whose_commit_response_was_lost_is_reconciled_and_can_be_undone(
    live: Live, monkeypatch: pytest.MonkeyPatch
) -> None:
    with failing_after_commit(monkeypatch, CommitUnknown(COMMIT_UNKNOWN)):
        row = live.attempt("--table=orders")
    assert "either fully restored or unchanged" in (row.error or "")

    assert reconcile.reconcile_finished_jobs() == 1

    row.refresh_from_db()
    assert "had already been committed" in (row.error or "")
    live.undo(row)
    assert notes(live) == ["damag"]
