"""Runs one job in two processes, to test a worker that resumes after losing its claim.

The first process is stopped at a chosen step and resumed when the second reaches another. A step is the first
call of a function in the `TRACED` modules, such as "restore.apply.apply_restore". Timers are disabled, as on
a machine that was suspended along with its clock, so the first process can only detect the loss through its
explicit checks.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from django.db import connection, connections

from dashboard.wiring.handlers import KindProcessor
from jobs.metadata.connections import close_shared_connection
from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import BackupJob, QueuedJob
from jobs.queue.claim import claim
from jobs.queue.reap import reap_dead_worker
from jobs.runtime import lock_watch, progress_writer
from jobs.target import lock
from jobs.worker.runner import JobRun
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores, databases, number, stray
from tests.waiting import until

END = "end"  # matches no function, so a process set to stop at this step runs to completion
TRACED = (
    "jobs.backup.", "jobs.restore.", "jobs.migrate.", "jobs.drill.", "jobs.runtime.", "jobs.databases.",
    "jobs.target.", "jobs.connections.", "jobs.catalog.copies", "jobs.catalog.artifact",
)  # fmt: skip
END_SESSIONS = """
SELECT count(pg_terminate_backend(pid, 5000)) FROM pg_stat_activity WHERE application_name = 'pgbr/{}'
"""
CLEAN: dict[str, object] = {"clean": True, "if_exists": True}
# Scenario name -> (queue, restore mode, dump flags, restore flags).
WAYS: dict[str, tuple[str, str, dict[str, object], dict[str, object]]] = {
    "backup": ("backup", "", {}, {}),
    "new": ("restore", "new", {}, {}),
    "replace": ("restore", "replace", {}, {}),
    "empty": ("restore", "empty", {}, {"jobs": 1}),
    "clean": ("restore", "existing", {}, CLEAN),
    "clean-staged": ("restore", "existing", {"format": "directory"}, CLEAN),
    "migrate": ("migration", "replace", {}, {}),
    "migrate-clean": ("migration", "existing", {}, CLEAN),
    "append": ("restore", "existing", {"format": "plain", "data_only": True}, {"single_transaction": False}),
}
REPEATABLE = [way for way in WAYS if way != "append"]


@dataclass
class Overtaking:
    """Runs one scenario from `WAYS`. `shop` must have 50 rows in the table "orders"."""

    restores: Restores
    shop: Source
    way: str

    def steps(self) -> list[str]:
        """Return the steps of an uninterrupted job, in order."""
        job, _ = self._order()
        with self._worker(job, "alone", END):
            return self._taken("alone")

    def play(self, late: str, successor: str) -> bool:
        """Stop one worker at the step `late`, and resume it when its successor reaches `successor`.

        Assert that the successor completes and that rows written afterwards survive. Return whether both
        workers reached their steps; the successor may have little left to do.
        """
        job, target = self._order()
        server, rows = self.shop.server, 50
        with self._worker(job, "late", late) as wake_late:
            reap_dead_worker("late")
            with self._worker(job, "successor", successor) as wake_successor:
                job.refresh_from_db()
                if target and job.status == "completed":
                    rows += number(server, target, "INSERT INTO orders VALUES (0) RETURNING 1")
                wake_late()
                wake_successor()
        job.refresh_from_db()
        assert job.status == "completed", f"{job.status}: {job.last_error}"
        if target:
            assert self._rows(target) == rows, "rows are lost or doubled"
            assert not stray(server), "a temporary database is left"
            kept = [name for name in databases(server) if name.startswith(f"{target}_before_")]
            assert len(kept) == (1 if WAYS[self.way][1] == "replace" else 0), f"kept: {kept}"
        else:
            row = BackupJob.objects.get(id=job.id)
            assert row.copies.get(state="good").storage_key == row.storage_key
            stored = self.restores.backups.root / "backups" / (row.storage_key or "")
            assert stored.stat().st_size == row.size
        return late in self._taken("late") and successor in [*self._taken("successor"), END]

    def cut_off(self, step: str) -> bool:
        """Terminate the job's sessions at `step` and assert that its final status is accurate.

        No other worker takes over. Return whether the job reached the step.
        """
        job, target = self._order()
        before = self._rows(target)
        with self._worker(job, "alone", step) as wake:
            number(self.shop.server, "postgres", END_SESSIONS.format(job.id))
            wake()
        job.refresh_from_db()
        said, rows = job.last_error or "", self._rows(target)
        if job.status == "completed" or "was already committed" in said:
            true = {50}
        else:
            true = {50, before} if "unknown whether" in said else {before}
        assert rows in true, f"{rows} rows, {job.status}: {said}"
        assert job.status in ("completed", "failed"), job.status
        assert "Internal error" not in said, said
        return step in self._taken("alone")

    def _rows(self, target: str) -> int:
        server = self.shop.server
        there = target in databases(server) and number(server, target, "SELECT to_regclass('orders')")
        return int(number(server, target, "SELECT count(*) FROM orders")) if there else 0

    def _order(self) -> tuple[QueuedJob, str]:
        """Enqueue the job and return it with the name of its target, or "" for a backup."""
        queue, mode, dump, flags = WAYS[self.way]
        restores, backups, server = self.restores, self.restores.backups, self.shop.server
        if queue == "backup":
            return QueuedJob.objects.get(id=backups.order(backups.register(self.shop.url))), ""
        before = "" if mode == "empty" else "CREATE TABLE orders AS SELECT 1 AS n"
        name = restores.name() if mode == "new" else restores.target(server, before)
        at = restores.at(server, name)
        if queue == "restore":
            backup = BackupJob.objects.first() or backups.take(self.shop.url, dump)
            job_id = restores.order(at, backup, mode, name, flags)
        else:
            order = MigrationOrder(self.shop.url, at, mode, name, dump, flags)
            job_id = enqueue_migration(order, by=backups.user)
        return QueuedJob.objects.get(id=job_id), name

    def _taken(self, worker: str) -> list[str]:
        return self._trace(worker).read_text().split()

    def _trace(self, worker: str) -> Path:
        return self.restores.backups.root / f"steps of {worker}"

    @contextmanager
    def _worker(self, job: QueuedJob, name: str, step: str) -> Iterator[Callable[[], None]]:
        """Run a worker process until it stops at `step` or exits.

        Yield a function that resumes the process and waits for it to exit.
        """
        connections.close_all()
        close_shared_connection()
        arguments = (job.queue, name, step, self._trace(name))
        process = multiprocessing.get_context("fork").Process(target=_work, args=arguments)
        process.start()
        pid = process.pid
        assert pid

        def wake() -> None:
            if process.is_alive():
                os.kill(pid, signal.SIGCONT)
            until(lambda: not process.is_alive(), f"{name} ends", seconds=60)
            assert process.exitcode == 0

        try:
            halted = os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT
            until(lambda: os.waitid(os.P_PID, pid, halted), f"{name} gets to {step}", seconds=60)
            yield wake
        finally:
            process.kill()
            process.join()


def _work(queue: str, name: str, freeze_at: str, trace: Path) -> None:
    progress_writer.INTERVAL = lock_watch.TICK_SECONDS = lock.PROBE_SECONDS = 3600.0
    seen: dict[str, None] = {}

    def on_call(frame: FrameType, *_: object) -> None:
        module = frame.f_globals.get("__name__", "")
        if not module.startswith(TRACED) or frame.f_code.co_name.startswith(("<", "__")):
            return
        step = f"{module.removeprefix('jobs.')}.{frame.f_code.co_qualname}"
        # Inside a transaction, the worker has the job's row locked, so no other worker can take over.
        if step not in seen and not connection.in_atomic_block:
            seen[step] = None
            if step == freeze_at:
                signal.raise_signal(signal.SIGSTOP)

    threading.settrace(on_call)
    sys.settrace(on_call)
    for job in claim(queue, 1, name):
        JobRun(job, KindProcessor()).run()
    trace.write_text("\n".join(seen))
