"""Runs a real `manage.py runworker` process on the test database, with short timeouts."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from django.conf import settings
from django.db import connection

from pgbr.embedded import server
from tests.environment import STATE
from tests.forked import ForkedProcess
from tests.processes import read_proc
from tests.waiting import until

CHECKOUT = Path(__file__).resolve().parent.parent
# Without PGBR_PG_BIN, each process would download its own PostgreSQL.
INHERITED = ("PATH", "HOME", "LANG", "PGBR_PG_BIN", "PYTHONHASHSEED")
# On a busy machine, real jobs delay a heartbeat by seconds. Maintenance tasks also run at the heartbeat's
# pace, and at 0.3 s they keep a quarter of a slow core busy.
SHORT = {"HEARTBEAT_SECONDS": 1, "STALE_SECONDS": 10, "POLL_SECONDS": 0.5, "SHUTDOWN_GRACE_SECONDS": 10}
SHORTEST = SHORT | {"HEARTBEAT_SECONDS": 0.3, "STALE_SECONDS": 3}


def drop_own_database(session, name):
    """Drop a database on the metadata server, in spite of open connections.

    WITH (FORCE) would fail during an autovacuum, which this role may not terminate.
    """
    own_sessions = "pg_stat_activity WHERE datname = %s AND usename = user"
    session.execute(f"SELECT pg_terminate_backend(pid) FROM {own_sessions}", [name])
    session.execute(f'DROP DATABASE "{name}"')


def database_url() -> str:
    """Return the URL of the test database that Django is connected to."""
    given = connection.settings_dict
    user, password = quote(given["USER"]), quote(given["PASSWORD"])
    return f"postgres://{user}:{password}@127.0.0.1:{given['PORT']}/{given['NAME']}"


def process_environment(**environment: Any) -> dict[str, str]:
    """Return the environment for a process that shares the test's database, keys and state directory."""
    inherited = {name: os.environ[name] for name in INHERITED if name in os.environ}
    return (
        inherited
        | {
            "PGBR_HOME": str(STATE),
            "DATABASE_URL": database_url(),
            "SECRET_KEY": settings.SECRET_KEY,
            "ENCRYPTION_KEY": ",".join(settings.ENCRYPTION_KEYS),
            "PYTHONUNBUFFERED": "1",
            "PYTHONFAULTHANDLER": "1",  # SIGABRT then prints a traceback for each thread
        }
        | {name: str(value) for name, value in environment.items()}
    )


def crash_server(home: Path) -> None:
    """Stop the embedded server in `home` without a checkpoint. Do nothing if it is not running."""
    if pid := server.status(home).pid:  # Signalling pid 0 would hit this process's own group.
        os.kill(pid, signal.SIGQUIT)


def descendants(pid: int) -> list[int]:
    """Return the PIDs of all live descendants of `pid`."""
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
                if fields[0] != "Z":
                    children.setdefault(int(fields[1]), []).append(int(entry.name))
    found, pending = [], [pid]
    while pending:
        below = children.get(pending.pop(), [])
        found += below
        pending += below
    return found


class RunningWorker:
    process: subprocess.Popen[bytes] | ForkedProcess

    def __init__(
        self, log: Path, arguments: list[str], *, noop: bool, environment: dict[str, Any], fork: bool = False
    ) -> None:
        """Start the worker in a new interpreter or, with `fork`, from the process of `tests.forked`."""
        self.log = log
        env = process_environment(**((SHORTEST if noop else SHORT) | environment))
        env.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings_noop" if noop else "pgbr.settings")
        command = ["manage.py", "runworker", *arguments]
        if fork:
            self.process = ForkedProcess(command, env, log)
            return
        with open(log, "ab") as file:
            self.process = subprocess.Popen(
                [sys.executable, *command],
                cwd=CHECKOUT,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )

    @property
    def pid(self) -> int:
        return self.process.pid

    def text(self) -> str:
        return self.log.read_text(errors="replace")

    def pids(self) -> list[int]:
        """Return the PIDs of the supervisor and all its descendants."""
        return [self.pid, *descendants(self.pid)]

    def python_pids(self) -> list[int]:
        """Return the PIDs of the worker's Python processes, excluding the client tools.

        Killing only these leaves it to the kernel to terminate the tools.
        """
        command = read_proc(self.pid, "cmdline")
        if not command:  # The supervisor has exited.
            return []
        return [pid for pid in self.pids() if read_proc(pid, "cmdline") == command]

    def child(self, role: str) -> int:
        """Wait until a process with this role has started, and return the newest one's PID."""
        mark = f"started the {role} process, pid "

        def newest() -> int | None:
            found = [line.split(mark)[1] for line in self.text().splitlines() if mark in line]
            return int(found[-1].split()[0]) if found else None

        return until(newest, f"the {role} process starts") or 0

    def signal(self, number: int, pids: list[int] | None = None) -> None:
        for pid in self.pids() if pids is None else pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def last_words(self) -> str:
        """Abort the worker's processes and return the log, which ends with each thread's traceback."""
        if self.process.poll() is None:
            self.signal(signal.SIGABRT, self.python_pids())
            self.process.wait(20)
        return self.text()

    def kill_all(self) -> None:
        """Kill the supervisor first, so that it cannot restart anything, and then its descendants."""
        if self.process.poll() is None:
            pids = self.pids()
            self.signal(signal.SIGKILL, pids)
            self.process.wait(20)

    def terminate(self) -> int:
        """Send SIGTERM to the supervisor only, and return its exit status."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(60)
