"""The demo's steps: register the sample database, start a worker, and queue a backup and a restore."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import IO
from uuid import UUID

from django.contrib.auth.models import User

from dashboard.management.demo import sample
from dashboard.management.demo.sample import COPY, SOURCE, DemoFailed, DemoServer
from jobs import services
from jobs.connections.conninfo import set_connection
from jobs.databases import registration
from jobs.history import listing
from jobs.models import BackupJob, Database, RestoreJob
from jobs.models.history import Status
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.undo import operations
from pgbr.invocation import child_argv
from pgbr.postgres.client.programs.parent import die_with_parent_prefix

DEMO_NAME = "demo"
TIMEOUT_SECONDS = 300
POLL_SECONDS = 0.1
TAIL_LINES = 15
STOP_SECONDS = 60


@dataclass(frozen=True)
class DemoWorker:
    """The demo's worker process and the file that receives its output."""

    process: subprocess.Popen[bytes]
    log: IO[bytes]

    def check(self) -> None:
        """Raise `DemoFailed` with the end of the worker's log if the worker has exited."""
        code = self.process.poll()
        if code is not None:
            self.log.seek(0)
            tail = "\n".join(self.log.read().decode(errors="replace").splitlines()[-TAIL_LINES:])
            raise DemoFailed(f"The worker exited with status {code}. Last lines of its log:\n{tail}")


@contextmanager
def run_worker(*queues: str, environment: Mapping[str, str] | None = None) -> Iterator[DemoWorker]:
    """Run `runworker` for the given queues in a subprocess, and stop it when the block exits."""
    command = [*die_with_parent_prefix("TERM"), *child_argv("runworker")]
    for queue in queues:
        command += ["--queue", queue]
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            yield DemoWorker(process, log)
        finally:
            process.terminate()
            try:
                process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def demo_user() -> User:
    """Return the dedicated user who owns the demo's objects, creating it if necessary.

    It has no password, so nobody can log in with it. It is active, because inactive users may not do
    anything.
    """
    return User.objects.filter(username=DEMO_NAME).first() or User.objects.create_user(DEMO_NAME)


def register_sample(user: User, server: DemoServer) -> Database:
    """Register the sample database with this run's password, test the connection and return it."""
    url = server.role_connection(SOURCE).url
    database = Database.objects.filter(user=user, name=DEMO_NAME).first()
    if database is None:
        database = registration.register(user, DEMO_NAME, url, by=user)
    else:
        set_connection(database, url)
        database.save()
    registration.check_connection(database)
    return database


def back_up(database: Database, user: User, worker: DemoWorker) -> BackupJob:
    """Back up the database and wait for the job. Raise `DemoFailed` unless it completes."""
    job_id = services.enqueue_backup(database, {}, by=user)
    _wait_for_job(job_id, user, worker)
    return BackupJob.objects.get(id=job_id)


def restore(
    backup: BackupJob, database: Database, user: User, server: DemoServer, worker: DemoWorker
) -> RestoreJob:
    """Restore the demo's backup into a second database, wait for the job and return it.

    That database is created or replaced. Raise `DemoFailed` unless the job completes.
    """
    mode = "replace" if sample.database_exists(server, COPY) else "new"
    order = RestoreOrder(database=database, mode=mode, target_name=COPY, flags={}, backup=backup)
    job_id = enqueue_restore(order, by=user)
    _wait_for_job(job_id, user, worker)
    for row in operations.list_previous_databases(user):
        operations.drop_previous(row, by=user)
    sample.revoke_public(server, COPY)
    return RestoreJob.objects.get(id=job_id)


def _wait_for_job(job_id: UUID, user: User, worker: DemoWorker) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (view := listing.find_job(user, job_id)).ended:
        worker.check()
        if time.monotonic() > deadline:
            raise DemoFailed(f"The {view.queue} job {job_id} did not finish within {TIMEOUT_SECONDS} s.")
        time.sleep(POLL_SECONDS)
    if view.status != Status.COMPLETED:
        raise DemoFailed(f"The {view.queue} job {job_id} did not complete ({view.status}): {view.error}")
