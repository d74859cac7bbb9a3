"""A mistake is reverted completely and once.

A second time would show in `visits`, which has no key, and in the balance, which is adjusted as a counter.
"""

import subprocess
import sys

import psycopg
import pytest

from jobs import services
from jobs.errors import Conflict, ServiceError
from jobs.models import QueuedJob, RestoreJob
from jobs.pitr.recovery import replay
from jobs.queue import finish
from jobs.repair import processor, reading
from jobs.repair.orders.source import State
from jobs.requests.repair import until_state
from jobs.runtime.interface import VerdictUnknown
from jobs.target.lock import TARGET_LOCK_KEY
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.recovering import run_queued, start_queued
from tests.jobs.repair.ordering import IDS, VISITS, finished, submit
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.waiting import until
from tests.workers import CHECKOUT, process_environment

pytestmark = pytest.mark.slow

ACCOUNTS = "CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (1, 100)"
FEE, DEPOSIT = "UPDATE accounts SET balance = balance - 10", "UPDATE accounts SET balance = balance + 3"
BALANCE = "SELECT balance FROM accounts"
MISTAKE = f"DELETE FROM visits; DELETE FROM orders WHERE id < 3; {FEE}"
UNCHANGED, REPAIRED = ([], [3, 4, 5, 6], [93]), (["a", "a", "b"], [1, 2, 3, 4, 5, 6], [103])
BEFORE_COMMIT = "after jobs.repair.engine.running.prepare_changes"
STEPS = {
    "after COMMIT": ("before jobs.repair.engine.running.undo_columns", REPAIRED),
    "before the lock": ("before jobs.repair.processor.lock_target", UNCHANGED),
    "after the checks": ("after jobs.repair.processor.check_target", UNCHANGED),
    "during the replay": ("after jobs.pitr.recovery.replay.start_feed", UNCHANGED),
    "while reading rows": ("before jobs.repair.sources.from_transaction.versions.load", UNCHANGED),
    "after the replay": ("after jobs.repair.reading.transaction_changes", UNCHANGED),
    "after naming the journal": ("after jobs.repair.engine.running.save_history", UNCHANGED),
    "before writing": ("before jobs.repair.engine.operations._write", UNCHANGED),
    "after writing": ("after jobs.repair.engine.operations._write", UNCHANGED),
    "before COMMIT": (BEFORE_COMMIT, UNCHANGED),
    "before the final status": ("before jobs.queue.finish.complete", REPAIRED),
    "after the final status": ("after jobs.queue.finish.complete", REPAIRED),
}
# The steps of an Undo or a Redo, and whether it has committed by then.
UNDO_STEPS = {
    "after COMMIT": ("before jobs.undo.kept_rows._sync_history", True),
    "after marking the job": ("after jobs.undo.kept_rows.set_swap_flag", False),
    "after writing": ("after jobs.repair.engine.operations._write", False),
    "before COMMIT": ("after jobs.undo.kept_rows.reverse_changes", False),
}


@pytest.fixture
def mistake(streamed):
    streamed.run(ACCOUNTS)
    found = streamed.mistake(MISTAKE)
    streamed.run(f"INSERT INTO orders VALUES (6, 'later', 'later'); {DEPOSIT}")
    return found


@pytest.fixture
def paused_worker(start_worker, tmp_path):
    def start(step):
        file = tmp_path / "paused"
        worker = start_worker("--queue", "restore", **pausing(step, file))
        until(file.exists, f"the worker pauses {step}")
        return worker, file

    return start


def pausing(step, file):
    return {"DJANGO_SETTINGS_MODULE": "tests.settings_pausing", "PAUSE_AT": step, "PAUSE_FILE": file}


def kill_command(arguments, step, file):
    """Run a management command up to a step, and kill it there."""
    environment = process_environment(**pausing(step, file))
    with subprocess.Popen(
        [sys.executable, "manage.py", *arguments], cwd=CHECKOUT, env=environment
    ) as command:
        try:
            until(lambda: file.exists() or command.poll() is not None, f"the command pauses {step}")
        finally:
            command.kill()
    file.unlink()


def revert(streamed, transaction, **choices):
    return streamed.revert(transaction, adjust_columns=["balance"], **choices)


def state(streamed):
    return streamed.run(VISITS), streamed.run(IDS), streamed.run(BALANCE)


def wait_until_unlocked(streamed):
    until(
        lambda: not streamed.admin("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'"), "the lock is free"
    )


def finished_by_another_worker(job_id, start_worker):
    start_worker("--queue", "restore")
    return until(RestoreJob.objects.filter(id=job_id).exclude(completed_at=None).first, "the job ends")


def assert_finished_by_another_worker(streamed, job_id, start_worker):
    row = finished_by_another_worker(job_id, start_worker)
    assert (row.status, row.error, state(streamed)) == ("completed", None, REPAIRED)
    assert sum(table["inserted"] for table in row.repair["result"]["tables"]) == 5
    return row


@pytest.mark.parametrize("step", STEPS)
def test_killed_worker_leaves_the_target_unchanged_or_repaired_and_another_finishes(
    streamed, mistake, paused_worker, start_worker, step
):
    job_id = revert(streamed, mistake)
    worker, _ = paused_worker(STEPS[step][0])
    worker.kill_all()
    assert state(streamed) == STEPS[step][1]
    row = assert_finished_by_another_worker(streamed, job_id, start_worker)
    wait_until_unlocked(streamed)
    services.undo(row, by=streamed.user)
    assert state(streamed) == UNCHANGED


@pytest.mark.parametrize("step", ["after COMMIT", "before COMMIT", "before the final status"])
def test_killed_worker_adjusts_the_counter_of_a_period_once(backed_up, paused_worker, start_worker, step):
    def dump_after(statements):
        backed_up.run(statements)
        services.enqueue_backup(backed_up.database, {}, by=backed_up.user)
        return base_backups.start_queued().result()

    backed_up.backup = dump_after(ACCOUNTS)
    order = backed_up.order(tables=["accounts"], adjust_columns=["balance"])
    order = until_state(order, State(dump_after(FEE)))
    backed_up.run(DEPOSIT)
    job_id = submit(order, backed_up.user)
    pause, (_, _, balance) = STEPS[step]
    worker, _ = paused_worker(pause)
    worker.kill_all()
    assert backed_up.run(BALANCE) == balance
    row = finished_by_another_worker(job_id, start_worker)
    assert (row.status, row.error, backed_up.run(BALANCE)) == ("completed", None, [103])


@pytest.mark.parametrize("step", UNDO_STEPS)
def test_killed_undo_or_redo_can_be_repeated_and_adjusts_the_counter_once(streamed, mistake, tmp_path, step):
    pause, has_committed = UNDO_STEPS[step]
    row = finished(revert(streamed, mistake))
    for action, options, difference in ((services.undo, [], -10), (services.redo, ["--redo"], 10)):
        streamed.run(DEPOSIT)
        (before,) = streamed.run(BALANCE)
        kill_command(["undo_restore", str(row.id), "--yes", *options], pause, tmp_path / "paused")
        wait_until_unlocked(streamed)
        assert streamed.run(BALANCE) == [before + difference if has_committed else before]
        row.refresh_from_db()
        action(row, by=streamed.user)
        assert streamed.run(BALANCE) == [before + difference]
        row.refresh_from_db()
    assert state(streamed) == (*REPAIRED[:2], [109])


def test_worker_killed_during_a_commit_that_is_not_visible_yet_does_not_repair_twice(
    streamed, mistake, paused_worker, start_worker
):
    def wait_for_standby(name):
        streamed.admin(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        streamed.admin("SELECT pg_reload_conf()")
        until(lambda: streamed.admin("SHOW synchronous_standby_names") == [name], "the setting applies")
        streamed.admin("CHECKPOINT")  # The checkpointer tells the sessions whether to wait.

    job_id = revert(streamed, mistake)
    worker, file = paused_worker(BEFORE_COMMIT)
    try:
        wait_for_standby("nobody")
        file.unlink()
        until(
            lambda: streamed.admin("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"), "it waits"
        )
        worker.kill_all()
        assert state(streamed) == UNCHANGED
        row = assert_finished_by_another_worker(streamed, job_id, start_worker)
    finally:
        wait_for_standby("")
    assert processor.COMMITTED_BEFORE in row.warnings


def test_preview_that_must_wait_for_its_target_does_not_replay_again(streamed, mistake, monkeypatch):
    def replay_and_occupy(*arguments, original=reading.transaction_changes):
        assert session.execute("SELECT pg_try_advisory_lock(%s)", [TARGET_LOCK_KEY]).fetchone() == (True,)
        return original(*arguments)

    job_id = revert(streamed, mistake, preview=True)
    monkeypatch.setattr(reading, "transaction_changes", replay_and_occupy)
    with psycopg.connect(streamed.source.url("shop"), autocommit=True) as session:
        assert run_queued().status == "pending"
    QueuedJob.objects.filter(id=job_id).update(run_at="2000-01-01T00:00Z")
    assert sum(table["inserted"] for table in finished(job_id).repair["result"]["tables"]) == 5


def test_second_job_is_refused_while_the_first_is_unrecorded_applied_or_without_undo(
    streamed, mistake, monkeypatch
):
    def lose_the_status(*_, **__):
        raise VerdictUnknown

    def count_replay(*arguments, original=replay.start_feed):
        replays.append(arguments)
        return original(*arguments)

    user, replays = streamed.user, []
    monkeypatch.setattr(replay, "start_feed", count_replay)
    finished(revert(streamed, mistake, preview=True))
    assert state(streamed) == UNCHANGED

    first = revert(streamed, mistake)
    with monkeypatch.context() as patch:
        patch.setattr(finish, "complete", lose_the_status)
        run, thread = start_queued()
        thread.join(120)
    assert (len(replays), state(streamed)) == (1, REPAIRED)
    finish.requeue(run.job, "Its worker was lost.", delay=600)
    assert f"Job {first} has already reverted" in finished(revert(streamed, mistake), "failed").error
    QueuedJob.objects.filter(id=first).update(run_at="2000-01-01T00:00Z")
    first = finished(first)

    services.undo(first, by=user)
    second = finished(revert(streamed, mistake))
    with pytest.raises(ServiceError, match=f"Job {second.id} has already reverted"):
        services.redo(first, by=user)
    services.drop_previous(second, by=user)
    with pytest.raises(Conflict, match=f"Job {second.id} has already reverted"):
        services.rerun_job(first.id, by=user, confirmed=True)
    assert state(streamed) == REPAIRED
