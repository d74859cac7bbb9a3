"""A second pgbr instance that exists only while the demo reverts a mistake.

Its PGBR_HOME is a scratch directory. That also holds one temporary PostgreSQL server, for both the metadata
database and the sample data. Removing the directory therefore removes the replication slot, the storage and
the history, and the user's instance never learns of them. If the demo is killed, the next worker's sweep of
scratch directories removes it.
"""

from __future__ import annotations

import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psycopg
from cryptography.fernet import Fernet
from django.conf import settings

from dashboard.management.demo import steps
from dashboard.management.demo.sample import DemoFailed, Session
from jobs.connections.metadata_database import own_conninfo
from jobs.runtime import drill_server, scratch
from jobs.worker.signals import unless_ignored
from pgbr.command_names import split_name
from pgbr.embedded import server as embedded
from pgbr.invocation import child_argv, command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.servers.os_user import LocalServerError

METADATA = "postgres"
SERVER_SETTINGS = drill_server.SETTINGS | {
    "wal_level": "replica",
    "max_wal_senders": "10",
    "max_slot_wal_keep_size": "1GB",
    "synchronous_commit": "on",
    "full_page_writes": "on",
}
# The user's other settings, such as STORAGE_BUCKET, EMAIL_URL and PGBR_CONFIG, must not apply.
INHERITED = re.compile(r"PATH|HOME|TMPDIR|LANG|LC_\w+|LD_\w+|PYTHON\w+|PGBR_PG_BIN|PGBR_COMMAND")


@dataclass
class TemporaryInstance:
    """The instance's server and environment. `signals` are the stop signals that have arrived so far."""

    superuser: Conninfo
    environment: dict[str, str]
    signals: list[int]
    worker: steps.DemoWorker | None = None

    def url(self, database: str) -> str:
        return self.superuser.replace_database(database).url()

    def connect(self, database: str) -> Session:
        return psycopg.connect(self.url(database), autocommit=True)

    def run(self, *arguments: str) -> str:
        """Run a pgbr command in this instance and return its output. Raise `DemoFailed` if it fails."""
        name = f"`{command(split_name(arguments)[0])}`"
        deadline = time.monotonic() + steps.TIMEOUT_SECONDS
        pipe = subprocess.PIPE
        with subprocess.Popen(
            child_argv(*arguments),
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=pipe,
            stderr=pipe,
            text=True,
        ) as process:
            try:
                while True:
                    self.check(name, deadline)
                    with suppress(subprocess.TimeoutExpired):
                        output, errors = process.communicate(timeout=steps.POLL_SECONDS)
                        break
            finally:
                process.kill()
        if process.returncode != 0:
            raise DemoFailed(f"{name} exited with status {process.returncode}:\n{output}{errors}".strip())
        return output

    def check(self, activity: str, deadline: float) -> None:
        """Raise `DemoFailed` after a stop signal, the worker's exit or the monotonic time `deadline`."""
        if self.signals:
            raise DemoFailed(f"{activity} was interrupted.")
        if self.worker:
            self.worker.check()
        if time.monotonic() > deadline:
            raise DemoFailed(f"{activity} did not finish within {steps.TIMEOUT_SECONDS} s.")


@contextmanager
def run_instance() -> Iterator[TemporaryInstance]:
    """Run a temporary instance with a superuser and a worker, and remove all of it when the block exits."""
    # The embedded server's programs are installed already, so nothing is downloaded.
    major = embedded.status(settings.PGBR_HOME).major or embedded.NEW_MAJOR
    with ExitStack() as stack:
        signals = stack.enter_context(_postpone_signals())
        home = stack.enter_context(scratch.make_temporary_directory("demo"))
        server = stack.enter_context(drill_server.run_server(home, major, settings=SERVER_SETTINGS))
        (home / settings.PGTOOLS_FOLDER.name).symlink_to(settings.PGTOOLS_FOLDER)
        instance = TemporaryInstance(server.superuser, _environment(home, server.superuser), signals)
        _copy_schema(server, home)
        instance.run("migrate", "--skip-checks")
        worker = steps.run_worker("backup", "restore", environment=instance.environment)
        instance.worker = stack.enter_context(worker)
        instance.run("user", "add-superuser", "--skip-checks", "--no-input", "--username=demo", "--email=")
        yield instance


def _copy_schema(server: drill_server.DrillServer, home: Path) -> None:
    """Copy the empty tables and the list of migrations from the user's metadata database.

    This only saves time. If it fails, as with a newer external server, `migrate` creates the tables.
    """
    tools, script = server.programs.tools, ""
    with suppress(LocalServerError, PgToolsError):
        source = tools.environment() | own_conninfo(trusted=True).environment(home, "pgbr demo")
        for part in (["--schema-only"], ["--data-only", "--table=django_migrations"]):
            dump = tools.run("pg_dump", "--no-owner", "--no-acl", *part, account=None, environment=source)
            if dump.returncode != 0:
                return
            script += dump.stdout
        target = tools.environment() | server.superuser.environment(home, "pgbr demo")
        options = ["--no-psqlrc", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-"]
        tools.run("psql", *options, account=None, stdin=script, environment=target)


def _environment(home: Path, superuser: Conninfo) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if INHERITED.fullmatch(name)}
    return inherited | {
        "PGBR_ENV_FILE": os.devnull,
        "PGBR_HOME": str(home),
        "DATABASE_URL": superuser.replace_database(METADATA).url(),
        "SECRET_KEY": secrets.token_urlsafe(50),
        "ENCRYPTION_KEY": Fernet.generate_key().decode(),
        "POLL_SECONDS": "0.2",  # WAL streaming starts at the next poll.
        "SHUTDOWN_GRACE_SECONDS": "0",
    }


@contextmanager
def _postpone_signals() -> Iterator[list[int]]:
    """Collect stop signals in the yielded list, and deliver the first one after the block.

    An exception at an arbitrary point could lose a server that is starting, or cut the cleanup short.
    """
    received: list[int] = []
    previous = {}
    for number in (*unless_ignored(signal.SIGINT), signal.SIGTERM, *unless_ignored(signal.SIGHUP)):
        previous[number] = signal.signal(number, lambda arrived, _frame: received.append(arrived))
    try:
        yield received
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
        if received:
            signal.raise_signal(received[0])
