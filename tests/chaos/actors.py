"""The pgbr processes that a chaos run kills and restarts: workers and the web server."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

from django.db import connection

from pgbr.postgres.servers.free_port import free_port
from tests.proxy import Proxy
from tests.workers import CHECKOUT, RunningWorker, database_url, descendants, process_environment

STARTED = re.compile(r"started the (\w+) process, pid (\d+)")


def through(proxy: Proxy) -> str:
    """Return the URL that reaches the test database through `proxy`."""
    return database_url().replace(f":{connection.settings_dict['PORT']}/", f":{proxy.port}/")


class Worker:
    """A restartable worker on one simulated host: a supervisor and all its descendants."""

    def __init__(self, name: str, logs: Path, proxy: Proxy, environment: Mapping[str, Any]) -> None:
        self.name, self.proxy, self.concurrency = name, proxy, int(environment["WORKER_CONCURRENCY"])
        self.scratch = Path(environment["CHAOS_SCRATCH"])
        self.running: RunningWorker | None = None
        self._log = logs / f"{name}.log"
        self._environment = {**environment, "DATABASE_URL": through(proxy)}

    def fill(self) -> bool:
        """Start the worker unless it is running, and return whether it was started."""
        if self.running is not None and self.running.process.poll() is None:
            return False
        self.running = RunningWorker(self._log, [], noop=False, environment=self._environment)
        return True

    def pids(self) -> list[int]:
        """Return the pids of the supervisor, its children and their tools; empty if it is down."""
        if self.running is None or self.running.process.poll() is not None:
            return []
        return self.running.pids()

    def roles(self) -> dict[int, str]:
        """Return the role of each running pgbr process by pid.

        The roles are "supervisor", "backup", "restore", "migration" and "upkeep".
        """
        pids = self.pids()
        if self.running is None or not pids:
            return {}
        started = {int(pid): role for role, pid in STARTED.findall(self.running.text())}
        return {self.running.pid: "supervisor"} | {pid: started[pid] for pid in pids if pid in started}

    def close(self) -> None:
        if self.running is not None:
            self.running.kill_all()


class Web:
    """A restartable Gunicorn server with one worker process and a fixed port."""

    name = "web"

    def __init__(self, log: Path, proxy: Proxy, environment: Mapping[str, Any]) -> None:
        self.proxy, self.port = proxy, free_port()
        self.process: subprocess.Popen[bytes] | None = None
        self._log = log
        address = f"127.0.0.1:{self.port}"
        self._environment = process_environment(
            **{**environment, "DATABASE_URL": through(proxy), "BASE_URL": f"http://{address}"}
        )
        self._argv = [sys.executable, "-m", "gunicorn", "--config", "gunicorn.conf.py", "--bind", address]

    def fill(self) -> bool:
        """Start the server unless it is running, and return whether it was started."""
        if self.process is not None and self.process.poll() is None:
            return False
        with self._log.open("ab") as file:
            self.process = subprocess.Popen(
                self._argv, cwd=CHECKOUT, env=self._environment,
                stdin=subprocess.DEVNULL, stdout=file, stderr=file,
            )  # fmt: skip
        return True

    def pids(self) -> list[int]:
        """Return the pids of the Gunicorn master and its worker."""
        if self.process is None or self.process.poll() is not None:
            return []
        return [self.process.pid, *descendants(self.process.pid)]

    def trouble(self) -> str:
        """Return why the server is not ready, or "" if it responds and can reach its database."""
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{self.port}/api/ready", timeout=5).close()
        except HTTPError as error:
            return f"{error}: {error.read().decode()}"
        except OSError as error:
            return repr(error)
        return ""

    def close(self) -> None:
        if self.process is not None:
            for pid in self.pids():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.process.wait(20)
