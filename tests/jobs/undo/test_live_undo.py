"""A running Undo, Redo or drop is left alone, and one whose process or host died is reconciled."""

import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from django.db.models.functions import Now

from jobs.errors import Conflict, ServiceError
from jobs.metadata.connections import release_connection
from jobs.models import RestoreJob
from jobs.target import lock, maintenance
from jobs.undo import operations, reconcile
from tests import servers
from tests.jobs.repair.ordering import IDS
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.undo.gate import closed_gate
from tests.waiting import until
from tests.workers import CHECKOUT, process_environment

pytestmark = pytest.mark.slow

DAMAGED, REPAIRED = [1, 4, 5, 6], [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("has_maintenance_database", [True, False])
def test_maintenance_and_a_second_command_leave_a_running_change_alone(
    backed_up, monkeypatch, has_maintenance_database
):
    backed_up.repair()
    RestoreJob.objects.update(kept_until=Now(), temporary_name="left over")
    monkeypatch.setattr("pgbr.util.backoff.HANDOVER_SECONDS", 0.2)
    if not has_maintenance_database:
        monkeypatch.setattr(maintenance, "connect_maintenance", lambda *_: None)

    def run(act):
        with release_connection():
            act(RestoreJob.objects.get(), by=backed_up.user)

    changes = {operations.undo: DAMAGED, operations.redo: REPAIRED, operations.drop_previous: REPAIRED}
    for act, expected in changes.items():
        with ThreadPoolExecutor() as pool, closed_gate(servers.get(17).superuser_url(backed_up.name)) as held:
            running = pool.submit(run, act)
            held()
            assert reconcile.reconcile_interrupted_undos() == 0
            assert reconcile.reconcile_finished_jobs() == 0
            assert operations.drop_expired() == 0
            with pytest.raises(ServiceError, match="The target is busy"):
                run(act)
        running.result()
        assert backed_up.run(IDS) == expected
    assert backed_up.run("SELECT relname FROM pg_class WHERE relname ~ '^pgbr_undo'") == []


def test_two_undos_that_start_together_do_not_terminate_each_other(backed_up, monkeypatch):
    backed_up.repair()
    connected, take_over = threading.Barrier(2, timeout=60), lock._take_over_job

    def take_over_together(*arguments):
        connected.wait()
        take_over(*arguments)

    def undo(row):
        with release_connection(), suppress(Conflict):
            operations.undo(row, by=backed_up.user)

    monkeypatch.setattr(lock, "_take_over_job", take_over_together)
    with ThreadPoolExecutor() as pool:
        list(pool.map(undo, [RestoreJob.objects.get(), RestoreJob.objects.get()]))
    assert backed_up.run(IDS) == DAMAGED


# The sockets of a stopped process stay open, like those of a host that has vanished.
@pytest.mark.parametrize("death", [signal.SIGKILL, signal.SIGSTOP], ids=["process", "host"])
def test_undo_whose_session_outlives_its_client_is_reconciled(backed_up, monkeypatch, death):
    row = backed_up.repair()
    if death == signal.SIGSTOP:
        monkeypatch.setattr(lock, "MAX_UNDO_IDLE_SECONDS", 0.5)
    arguments = [sys.executable, "manage.py", "undo", str(row.id), "--yes", f"--user={backed_up.user}"]
    with (
        closed_gate(servers.get(17).superuser_url(backed_up.name)) as held,
        subprocess.Popen(arguments, cwd=CHECKOUT, env=process_environment()) as command,
    ):
        try:
            pid = held()
            command.send_signal(death)
            until(reconcile.reconcile_interrupted_undos, "the Undo is reconciled", seconds=20)
            assert pid not in backed_up.run("SELECT pid FROM pg_stat_activity")
        finally:
            command.kill()
    row.refresh_from_db()
    assert not row.changing
    assert backed_up.run(IDS) == REPAIRED
    operations.undo(row, by=backed_up.user)
    assert backed_up.run(IDS) == DAMAGED
