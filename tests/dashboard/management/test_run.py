"""`manage.py run`: the web server and the worker start and stop together."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.processes import children
from dashboard.management.launcher import listen_address
from jobs.models import WorkerProcess
from pgbr.invocation import SUPERVISE, child_argv
from pgbr.postgres.servers.free_port import free_port
from tests.dashboard.management.conftest import Call
from tests.processes import read_proc
from tests.waiting import until
from tests.workers import CHECKOUT, descendants, process_environment

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


class Running:
    def __init__(self, log: Path, *, with_bind: bool = False) -> None:
        address = f"127.0.0.1:{free_port()}"
        self.url = f"http://{address}"
        self._log = log
        with log.open("wb") as file:
            self.process = subprocess.Popen(
                [sys.executable, "manage.py", "run", *([f"--bind={address}"] if with_bind else [])],
                cwd=CHECKOUT,
                env=process_environment(BASE_URL="" if with_bind else self.url),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )

    def said(self) -> str:
        return self._log.read_text()

    def until_ready(self) -> list[int]:
        """Wait for the web server and a worker, and return the ids of all descendant processes."""
        until(lambda: "Press Ctrl-C" in self.said(), "the dashboard answers")
        until(lambda: WorkerProcess.objects.filter(role="backup").exists(), "the worker signs on")
        return descendants(self.process.pid)

    def children(self) -> dict[str, int]:
        return {
            "worker" if "runworker" in read_proc(pid, "comm") else "dashboard": pid
            for pid in children(self.process.pid)
        }


@pytest.fixture
def running(transactional_db: None, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Running]:
    started = Running(tmp_path / "run.log", with_bind=getattr(request, "param", False))
    yield started
    if started.process.poll() is None:
        started.process.terminate()
        started.process.wait(60)


def all_gone(pids: list[int]) -> bool:
    return not any(Path(f"/proc/{pid}").exists() for pid in pids)


def test_run_command_serves_pages_prints_a_login_link_and_leaves_no_process_on_sigint(
    running: Running,
) -> None:
    pids = running.until_ready()
    with urllib.request.urlopen(f"{running.url}/admin/login/") as answer:
        assert answer.status == 200
    assert f"Dashboard: {running.url}" in running.said()
    assert f"{running.url}/login/" in running.said()
    assert "Starting the dashboard" in running.said()
    assert "Listening at" not in running.said()
    assert "tables" not in running.said()
    assert len(pids) > 4
    health = [CHECKOUT / "deploy/container/healthy", "worker"]
    environment = process_environment()
    until(
        lambda: subprocess.run(health, env=environment, check=False).returncode == 0, "the worker is healthy"
    )
    # With DATABASE_URL set, the supervisor gets no directory of an embedded database.
    assert Path(f"/proc/{running.process.pid}/cmdline").read_text().endswith("\0\0keep\0")

    running.process.send_signal(signal.SIGINT)

    assert running.process.wait(60) == 0
    until(lambda: all_gone(pids), "all processes are gone")


@pytest.mark.parametrize("running", [True], indirect=True, ids=["bind"])
def test_links_follow_the_bound_port_without_a_base_url(running: Running) -> None:
    running.until_ready()
    assert f"Dashboard: {running.url}" in running.said()
    assert f"{running.url}/login/" in running.said()


def test_run_command_stops_the_worker_and_exits_1_when_the_web_server_dies(running: Running) -> None:
    pids = running.until_ready()

    subprocess.run(["kill", "-KILL", str(running.children()["dashboard"])], check=True)

    assert running.process.wait(60) == 1
    assert "The web server exited unexpectedly" in running.said()
    until(lambda: all_gone(pids), "all processes are gone")


def test_killing_the_run_command_also_ends_the_web_server_and_the_worker(running: Running) -> None:
    pids = running.until_ready()

    running.process.kill()
    running.process.wait()

    until(lambda: all_gone(pids), "all processes are gone", seconds=60)


def test_run_command_refuses_to_start_and_names_the_port_that_is_in_use(manage: Call) -> None:
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.listen()
        port = holder.getsockname()[1]

        said = manage("run", BASE_URL=f"http://127.0.0.1:{port}")

    assert said.code == 2
    assert f"127.0.0.1:{port} is already in use" in said.err


def test_no_login_link_is_printed_if_the_port_is_taken_while_the_tables_are_created() -> None:
    with socket.create_server(("127.0.0.1", 0)) as holder:
        bind = f"127.0.0.1:{holder.getsockname()[1]}"
        launcher = child_argv(SUPERVISE, f"http://{bind}", bind, "", "keep")
        said = subprocess.run(
            launcher, cwd=CHECKOUT, env=process_environment(), capture_output=True, text=True, check=False
        )

    assert "/login/" not in said.stdout
    assert f"{bind} is already in use" in said.stderr
    assert said.returncode == 2


@pytest.mark.parametrize(
    ("base_url", "expected"),
    [
        ("http://127.0.0.1:8001", ("127.0.0.1", 8001)),
        ("http://localhost:8002", ("127.0.0.1", 8002)),
        ("https://pgbr.example.com", ("127.0.0.1", 8000)),
        ("http://10.0.0.7:9000", ("127.0.0.1", 8000)),
    ],
)
def test_listen_address_follows_a_local_base_url_and_otherwise_uses_port_8000(
    base_url: str, expected: tuple[str, int]
) -> None:
    assert listen_address(base_url) == expected
