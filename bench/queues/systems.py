"""The queue systems that are compared, and the code that runs their scripts."""

from __future__ import annotations

import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import psycopg

from bench.queues.wire import SOCKET, URL

HERE = Path(__file__).parent
CHECKOUT = HERE.parent.parent
TIMEOUT_SECONDS = 120.0  # The timeout for every wait, in seconds.
PING_PAUSE = 0.03  # Longer than `wire.PAUSE`, so that every job reports its start.
KEYS = {"SECRET_KEY": secrets.token_urlsafe(50), "ENCRYPTION_KEY": secrets.token_urlsafe(32) + "="}


@dataclass(frozen=True)
class System:
    """A queue system. `open_jobs` is a query that returns whether any job is unfinished."""

    name: str
    script: str
    open_jobs: str
    is_rival: bool = True


OURS = System(
    "pgbr",
    "ours.py",
    "SELECT EXISTS (SELECT FROM job_queue WHERE status IN ('pending', 'active'))",
    is_rival=False,
)
PROCRASTINATE = System(
    "procrastinate",
    "procrastinate_.py",
    "SELECT EXISTS (SELECT FROM procrastinate_jobs WHERE status IN ('todo', 'doing'))",
)
PGQUEUER = System("pgqueuer", "pgqueuer_.py", "SELECT EXISTS (SELECT FROM pgqueuer)")
DJANGO_TASKS = System(
    "django-tasks-db",
    "django_tasks_.py",
    "SELECT EXISTS (SELECT FROM django_tasks_database_dbtaskresult WHERE status IN ('READY', 'RUNNING'))",
)
BARE = System("minimal loop", "bare.py", "SELECT EXISTS (SELECT FROM bare WHERE state <> 'done')")
SYSTEMS = (OURS, PROCRASTINATE, PGQUEUER, DJANGO_TASKS, BARE)


@dataclass
class QueueUnderTest:
    """A queue system with its own database. Jobs report their start time to the socket `ears`."""

    system: System
    url: str
    home: Path
    rivals: Path
    ears: socket.socket = field(init=False)
    _environment: dict[str, str] = field(init=False)

    def __post_init__(self) -> None:
        self.home.mkdir(exist_ok=True)
        self.ears = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.ears.bind(str(self.home / "ears"))
        self.ears.settimeout(TIMEOUT_SECONDS)
        inherited = {name: os.environ[name] for name in ("PATH", "HOME", "LANG") if name in os.environ}
        own = {URL: self.url, SOCKET: str(self.home / "ears"), "PGBR_HOME": str(self.home)}
        self._environment = inherited | KEYS | own | {"PYTHONPATH": str(CHECKOUT)}

    def run(self, *order: str) -> None:
        subprocess.run(self._command(*order), env=self._environment, check=True, timeout=TIMEOUT_SECONDS)

    @contextmanager
    def workers(self, count: int) -> Iterator[None]:
        """Start `count` workers, warm them up, and stop them on exit."""
        with open(self.home / "worker.log", "ab") as log:
            running = [
                subprocess.Popen(self._command("work"), env=self._environment, stdout=log, stderr=log)
                for _ in range(count)
            ]
        try:
            self._warm_up(running)
            yield
        finally:
            for process in running:
                process.send_signal(signal.SIGTERM)
            for process in running:
                process.wait(TIMEOUT_SECONDS)

    @contextmanager
    def pinger(self) -> Iterator[subprocess.Popen[str]]:
        with subprocess.Popen(
            self._command("ping"),
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            yield process
            assert process.stdin is not None
            process.stdin.close()

    def ping(self, pinger: subprocess.Popen[str]) -> tuple[float, float]:
        """Enqueue a job and return the milliseconds until it starts, from the call and its return."""
        assert pinger.stdin is not None
        assert pinger.stdout is not None
        time.sleep(PING_PAUSE)
        pinger.stdin.write("\n")
        pinger.stdin.flush()
        called, returned = (int(word) for word in pinger.stdout.readline().split())
        began = self.heard()
        return (began - called) / 1e6, (began - returned) / 1e6

    def heard(self) -> int:
        """Wait for a job to report its start and return that time in monotonic nanoseconds."""
        return int(self.ears.recv(100))

    def drained(self) -> int:
        """Poll every 20 ms until all jobs have finished, and return the monotonic time in ns."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        with psycopg.connect(self.url, autocommit=True) as connection:
            while self._has_open_jobs(connection):
                if time.monotonic() > deadline:
                    raise SystemExit(
                        f"{self.system.name} did not finish its jobs. See {self.home}/worker.log"
                    )
                time.sleep(0.02)
        return time.monotonic_ns()

    def forget(self) -> None:
        """Discard all unread start reports."""
        self.ears.setblocking(False)
        try:
            while True:
                self.ears.recv(100)
        except BlockingIOError:
            self.ears.settimeout(TIMEOUT_SECONDS)

    def _warm_up(self, running: list[subprocess.Popen[bytes]]) -> None:
        """Run two batches of jobs, so that one-time initialization is not measured."""
        for _ in range(2):
            self.run("fill", str(20 * len(running)))
            self.drained()
        if any(process.poll() is not None for process in running):
            raise SystemExit(f"A {self.system.name} worker exited. See {self.home}/worker.log")
        self.forget()

    def _has_open_jobs(self, connection: psycopg.Connection[tuple[object, ...]]) -> bool:
        row = connection.execute(self.system.open_jobs.encode()).fetchone()
        return bool(row and row[0])

    def _command(self, *order: str) -> list[str]:
        python = str(self.rivals / "bin" / "python") if self.system.is_rival else sys.executable
        return [python, str(HERE / self.system.script), *order]


def rivals(folder: Path) -> Path:
    """Return a virtual environment in `folder` with the other queues' packages.

    It is created on first use and rebuilt when the requirements change.
    """
    wanted, mark = HERE / "requirements.txt", folder / "requirements.txt"
    if not mark.exists() or mark.read_text() != wanted.read_text():
        subprocess.run([sys.executable, "-m", "venv", "--clear", str(folder)], check=True)
        install = [str(folder / "bin" / "pip"), "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*install, "-r", str(wanted)], check=True)
        mark.write_text(wanted.read_text())
    return folder
