"""A temporary pgbr installation for benchmarks, with a source server, S3 server and worker.

Importing this module starts the embedded database in a temporary state directory, so it must be imported
before Django's settings are loaded. Everything is removed when the process exits.
"""

# ruff: noqa: E402 - the settings need the database that has just been started

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any
from uuid import UUID

import tests.environment

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "pgbr.settings")

import django

django.setup()

import psycopg
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from psycopg import sql

from bench import data
from bench.termination import exit_on_sigterm
from jobs import services
from jobs.access.secrets import encrypt
from jobs.catalog import trash
from jobs.catalog.storages import default_storage
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.models import BackupJob, Database, QueuedJob, Storage, WorkerProcess
from jobs.runtime.programs import toolsets
from pgbr.embedded import server as embedded
from pgbr.postgres.client.programs.binaries import choose_toolset
from pgbr.postgres.client.programs.toolset import Toolset
from tests import s3server, servers
from tests.waiting import until
from tests.workers import RunningWorker

# The application role creates the restore targets and runs CHECKPOINT between runs.
GRANT_PRIVILEGES = sql.SQL("ALTER ROLE app CREATEDB SUPERUSER")
# PostgreSQL's defaults for the settings that `tests.servers` changes.
DEFAULT_SETTINGS = {
    "fsync": "on",
    "synchronous_commit": "on",
    "full_page_writes": "on",
    "shared_buffers": "128MB",
}
ROLES = {"backup", "restore", "migration", "upkeep"}
LONGEST_JOB = 3600.0
# The production values. Test workers use shorter ones by default.
TIMINGS = {"HEARTBEAT_SECONDS": 15, "STALE_SECONDS": 90, "POLL_SECONDS": 5, "SHUTDOWN_GRACE_SECONDS": 30}


@dataclass(frozen=True)
class Installation:
    """The source database, storages and tools that a benchmark works with.

    `size` is the size of the source database in bytes, and `environment` has the variables that a client tool
    needs to connect to it. `scratch` is on the same disk as the backup directory.
    """

    user: User
    database: Database
    size: int
    toolset: Toolset
    environment: dict[str, str]
    folder: Storage
    scratch: Path
    server: servers.TestServer

    @property
    def postmaster(self) -> int:
        """The process id of the source server."""
        return self.server.cluster.pid() or 0

    @property
    def s3(self) -> s3server.S3Server:
        """The S3 server, which starts on first use."""
        return s3server.shared()

    @property
    def bucket(self) -> Storage:
        return _bucket()

    def with_database(self, name: str, fill: Callable[[str], int], port: int = 0) -> Installation:
        """Return this installation with a new source database. `fill` takes its URL and returns its size.

        pgbr and the client tools connect to `port`, if it is given.
        """
        url = self.server.create_database(name)
        size = fill(url)
        self.server.execute(sql.SQL("CHECKPOINT"))
        port = port or self.server.port
        database = register(self.user, name, url.replace(f":{self.server.port}/", f":{port}/"), by=self.user)
        environment = self.environment | {"PGDATABASE": name, "PGPORT": str(port)}
        return replace(self, database=database, size=size, environment=environment)

    @contextmanager
    def worker(self) -> Iterator[RunningWorker]:
        """Start a new worker, wait until all its processes have registered, and stop it on exit."""
        WorkerProcess.objects.all().delete()
        worker = RunningWorker(self.scratch / "worker.log", [], noop=False, environment=TIMINGS)
        try:
            until(lambda: _registered_roles() == ROLES, "the worker registers")
            yield worker
        finally:
            worker.terminate()

    def back_up(
        self, storage: Storage, flags: Mapping[str, Any] | None = None
    ) -> tuple[QueuedJob, BackupJob]:
        """Run a backup through the queue and return its queue row and history row."""
        return self.back_up_together(storage, 1, flags)[0]

    def back_up_together(
        self, storage: Storage, count: int, flags: Mapping[str, Any] | None = None
    ) -> list[tuple[QueuedJob, BackupJob]]:
        """Run `count` backups concurrently and return the queue row and history row of each."""
        with transaction.atomic():
            jobs = [
                services.enqueue_backup(self.database, flags or {}, by=self.user, storage=storage)
                for _ in range(count)
            ]
        return [self.completed(job_id) for job_id in jobs]

    def completed(self, job_id: UUID) -> tuple[QueuedJob, BackupJob]:
        """Wait for a backup and return its queue row and history row. Exit if it did not complete."""
        until(lambda: _status(job_id) not in {"pending", "active"}, "the backup ends", seconds=LONGEST_JOB)
        queued, row = QueuedJob.objects.get(id=job_id), BackupJob.objects.get(id=job_id)
        if row.status != "completed":
            raise SystemExit(f"The backup ended with status {row.status}: {row.error}")
        return queued, row

    def delete(self, backup: BackupJob) -> None:
        trash.delete_permanently(backup, by=self.user)


@contextmanager
def house(major: int, megabytes: int = 0, *, durable: bool = False) -> Iterator[Installation]:
    """Set up an idle installation with a source database of the given size, by default an empty one.

    The servers have the tests' fast settings, or PostgreSQL's defaults if `durable` is set.
    """
    exit_on_sigterm()
    call_command("migrate", verbosity=0)
    user = User.objects.create_superuser("bench")
    with ExitStack() as stack:
        server = servers.private(major)
        stack.callback(servers.discard, server)
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=tests.environment.HOME)))
        url = server.create_database("source")
        server.execute(GRANT_PRIVILEGES)
        if durable:
            _use_default_settings(server)
        size = data.fill(url, megabytes) if megabytes else 0
        database = register(user, "source", url, by=user)
        toolset = choose_toolset(major, toolsets())
        yield Installation(
            user=user,
            database=database,
            size=size,
            toolset=toolset,
            environment=conninfo_for(database).environment(scratch, "bench") | toolset.environment(),
            folder=default_storage(),
            scratch=scratch,
            server=server,
        )


def _use_default_settings(source: servers.TestServer) -> None:
    """Undo the tests' tuning of the source server and of the embedded server."""
    for name, value in DEFAULT_SETTINGS.items():
        source.execute(sql.SQL("ALTER SYSTEM SET {} = {}").format(sql.Identifier(name), value))
    # The tests' password verifier is cheaper to check than a real one.
    source.execute(sql.SQL("ALTER ROLE app PASSWORD {}").format(servers.PASSWORDS[servers.APP]))
    source.stop("fast")
    source.start()
    root = embedded.superuser(tests.environment.HOME)
    with psycopg.connect(
        host=root.host, port=root.port, user=root.user, password=root.password, autocommit=True
    ) as session:
        session.execute("ALTER SYSTEM RESET fsync")
        session.execute("ALTER SYSTEM RESET full_page_writes")
        session.execute("SELECT pg_reload_conf()")


@cache
def _bucket() -> Storage:
    s3 = s3server.shared()
    return Storage.objects.create(
        name="bucket",
        endpoint=s3.endpoint,
        bucket=s3.new_bucket(),
        access_key_id=s3.access_key,
        sealed_secret=encrypt(s3.secret_key),
    )


def _registered_roles() -> set[str]:
    return set(WorkerProcess.objects.values_list("role", flat=True))


def _status(job_id: UUID) -> str:
    return QueuedJob.objects.values_list("status", flat=True).get(id=job_id)
