"""One database of a shape, and the command, the API and the pages through which the features use it."""

from __future__ import annotations

import http.client
import io
import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

import psycopg
from django.core.management import call_command

from bench.installation import LONGEST_JOB, Installation
from bench.instance import Instance
from bench.pitr import wait_until_stored
from bench.shapes.databases import Layout
from bench.shapes.growth import Cost
from bench.shapes.meter import Meter
from jobs.models import PitrServer, QueuedJob
from tests.waiting import until
from tests.website import credentials


class StepFailed(Exception):
    """A step failed or wrote the wrong rows, so its cost means nothing."""


@dataclass
class Interfaces:
    """The commands of an instance, and its web server's `port` with an API `token`."""

    instance: Instance
    port: int
    token: str


@dataclass
class Trial:
    """The database `name`, which has the same name in pgbr. `costs` has each completed step's."""

    place: Installation
    interfaces: Interfaces
    meter: Meter
    layout: Layout
    costs: dict[str, Cost] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.name = self.place.database.name
        self._browser = credentials(self.place.user)

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Measure the block. Verify its result afterwards, because those queries would count too."""
        self.wait_for_jobs()
        with self.meter.measuring() as cost:
            yield
        self.costs[name] = cost

    def settle(self) -> None:
        """Wait until all jobs have ended, and all WAL is stored."""
        self.wait_for_jobs()
        if PitrServer.objects.filter(enabled=True).exists():
            wait_until_stored(self.place)

    def wait_for_jobs(self) -> None:
        unfinished = QueuedJob.objects.filter(status__in=["pending", "active"])
        until(lambda: not unfinished.exists(), "the jobs end", seconds=LONGEST_JOB)

    def set_up(self, *arguments: str) -> None:
        """Run a command in this process, which saves its start."""
        call_command(*arguments, stdout=io.StringIO(), stderr=io.StringIO())

    def command(self, *arguments: str) -> str:
        """Run a command, and return its text."""
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with self.interfaces.instance.start(*arguments, **streams) as process:
            self.meter.commands[:] = [process.pid]
            output, errors = process.communicate(timeout=LONGEST_JOB)
        if process.returncode:
            raise StepFailed(f"pgbr {arguments[0]} failed: {output[-500:]} {errors[-500:]}")
        return output

    def job(self, *arguments: str) -> dict[str, Any]:
        """Run a command that waits for a job, and then view that job."""
        self.command(*arguments)
        return self.view_newest_job()

    def view_newest_job(self) -> dict[str, Any]:
        """Return the API's answer about the newest job once it has completed, and load its page."""
        job_id = QueuedJob.objects.latest("created_at").id
        job = self.api(f"/jobs/{job_id}")
        while job["status"] in ("pending", "running"):
            job = self.api(f"/jobs/{job_id}?wait=60")
        if job["status"] != "completed":
            raise StepFailed(f"The {job['kind']} ended as {job['status']}: {job['error']}")
        self.page(f"/admin/jobs/{job['queue']}job/{job_id}/change/")
        return job

    def api(self, path: str, **body: Any) -> dict[str, Any]:
        """Return the API's answer. The request is a POST if it has a body."""
        headers = {"Authorization": f"Bearer {self.interfaces.token}", "Content-Type": "application/json"}
        return dict(json.loads(self._request(f"/api/v1{path}", json.dumps(body) if body else None, headers)))

    def page(self, path: str, **form: Any) -> None:
        """Load a page, or post a form to it."""
        headers = self._browser | {"Content-Type": "application/x-www-form-urlencoded"}
        self._request(path, urlencode(form) or None, headers)

    def _request(self, path: str, body: str | None, headers: dict[str, str]) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", self.interfaces.port, timeout=LONGEST_JOB)
        connection.request("POST" if body else "GET", path, body, headers)
        response = connection.getresponse()
        content = response.read()
        connection.close()
        if response.status not in (200, 202):
            raise StepFailed(f"{path} answered {response.status}: {content[:500]!r}")
        return content

    def connect(self, database: str = "") -> psycopg.Connection[Any]:
        """Connect without the proxy."""
        return psycopg.connect(self.place.server.url(database or self.name), autocommit=True)

    def execute(self, transactions: Sequence[str], database: str = "") -> None:
        with self.connect(database) as connection:
            for statements in transactions:
                connection.execute(statements.encode())

    def rows(self, database: str = "", *, after: Sequence[str] = ()) -> dict[tuple[str, int], str]:
        """Return each row's checksum by table and id, as it would be `after` some statements."""
        found = {}
        with self.connect(database) as connection, connection.transaction(force_rollback=True):
            for statements in after:
                connection.execute(statements.encode())
            for table in self.layout.tables:
                for key, checksum in connection.execute(f"SELECT id, md5(t::text) FROM {table} t".encode()):
                    found[table, key] = checksum
        return found

    def require_rows(self, expected: dict[tuple[str, int], str], database: str = "") -> None:
        require(self.rows(database) == expected, "the rows differ from the expected ones")


def require(is_right: bool, problem: str) -> None:
    if not is_right:
        raise StepFailed(f"After the last step, {problem}.")
