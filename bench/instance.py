"""A pgbr instance that is driven through its commands."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

from bench.installation import LONGEST_JOB
from tests.workers import CHECKOUT, INHERITED

SAMPLE_SECONDS = 0.2


@dataclass
class Instance:
    """An instance with its own state directory, metadata database and worker."""

    home: Path
    worker: int = 0
    variables: dict[str, str] = field(default_factory=dict)
    checkout: Path = CHECKOUT

    def run(self, *arguments: str) -> str:
        with self.start(*arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            output, errors = process.communicate(timeout=LONGEST_JOB)
        if process.returncode:
            raise SystemExit(f"pgbr {arguments[0]} failed: {output}{errors}")
        return output

    def result(self, *arguments: str) -> dict[str, Any]:
        """Run a command, and return the last object that it prints."""
        return dict(json.loads(self.run(*arguments, "--json").splitlines()[-1]))

    def start(self, *arguments: str, **streams: Any) -> subprocess.Popen[str]:
        environment = {name: os.environ[name] for name in INHERITED if name in os.environ}
        environment |= {"PGBR_HOME": str(self.home), "PYTHONPATH": str(self.checkout), **self.variables}
        # Another release needs its own libraries, which `make setup` installs in its checkout.
        python = sys.executable if self.checkout == CHECKOUT else str(self.checkout / ".venv/bin/python")
        argv = [python, "manage.py", *arguments]
        return subprocess.Popen(argv, cwd=self.checkout, env=environment, text=True, **streams)

    def protect(self, url: str, *options: str) -> dict[str, Any]:
        """Enable point-in-time recovery for the database "source", and return its first base backup."""
        self.run("add_database", "source", "--url", url)
        self.run("enable_pitr", "source", "--no-drills", "--allow-unlimited-wal", *options)
        return self.back_up()

    def back_up(self, *options: str) -> dict[str, Any]:
        """Return a completed base backup's job. If one is running, that is the one."""
        return self.result("enqueue_base_backup", "source", "--wait", *options)

    def scratch_samples(self) -> AbstractContextManager[list[int]]:
        """Yield a list that collects by how many bytes the scratch directory has grown."""
        return growth_samples(self.home / "scratch")

    @contextmanager
    def working(self) -> Iterator[None]:
        """Run a new worker during the block."""
        with (
            (self.home.parent / "worker.log").open("a") as log,
            self.start("runworker", stdout=log, stderr=log) as worker,
        ):
            self.worker = worker.pid
            try:
                yield
            finally:
                worker.terminate()


@contextmanager
def new_instance(checkout: Path = CHECKOUT, /, **variables: str) -> Iterator[Instance]:
    """Yield a new instance of a checkout's code, with these environment variables and without a worker."""
    with tempfile.TemporaryDirectory(prefix="pgbr-b-") as name:
        folder = Path(name)
        folder.chmod(0o755)
        instance = Instance(folder / "home", variables=variables, checkout=checkout)
        try:
            instance.run("migrate")
            instance.run("login_link")  # This creates the first user.
            yield instance
        finally:
            instance.run("embedded_db", "stop")


@contextmanager
def running_instance(checkout: Path = CHECKOUT, /, **variables: str) -> Iterator[Instance]:
    """Yield a new instance with a running worker."""
    with new_instance(checkout, **variables) as instance, instance.working():
        yield instance


@contextmanager
def sampled[Value](read: Callable[[], Value], seconds: float = SAMPLE_SECONDS) -> Iterator[list[Value]]:
    """Yield a list that collects the results of `read` while the block runs."""
    done = threading.Event()
    samples = [read()]

    def sample() -> None:
        while not done.wait(seconds):
            samples.append(read())

    with ThreadPoolExecutor(1) as pool:
        sampler = pool.submit(sample)
        try:
            yield samples
        finally:
            done.set()
        sampler.result()


def growth_samples(folder: Path) -> AbstractContextManager[list[int]]:
    """Yield a list that collects by how many bytes a directory has grown."""
    before = allocated_bytes(folder)
    return sampled(lambda: max(allocated_bytes(folder) - before, 0))


def job_seconds(job: dict[str, Any], since: str = "started_at") -> float:
    return (datetime.fromisoformat(job["completed_at"]) - datetime.fromisoformat(job[since])).total_seconds()


def allocated_bytes(folder: Path) -> int:
    """Return the disk space of a directory's files. Holes and hard links to stored files take none."""
    total = 0
    for directory, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                found = os.lstat(f"{directory}/{name}")
                total += found.st_blocks * 512 if found.st_nlink == 1 else 0
    return total
