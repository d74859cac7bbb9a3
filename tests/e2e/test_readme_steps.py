"""A new user follows the README from `make run` to a finished backup, and then stops everything.

What is pressed and filled in is read from the README's steps, so that they stay true.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from pgbr.postgres.servers.free_port import free_port
from tests import sample, servers
from tests.processes import mentioning
from tests.waiting import until
from tests.workers import CHECKOUT, descendants

HEADING = "## Your first backup"
LINK = re.compile(r"http://127\.0\.0\.1:\d+/login/\S+")
STOP = re.compile(r"`(\S+ manage\.py embedded-db stop)`")
MARKED = re.compile(r"\*\*(?P<field>[^*]+)\*\*|\*(?P<button>[^*]+)\*")
PASSWORD = "a-long-passphrase"
# A minimal environment, without any pgbr settings.
PLAIN = {name: os.environ[name] for name in ("PATH", "HOME", "LANG") if name in os.environ}


class Newcomer:
    """Runs `make run` in a terminal of their own."""

    def __init__(self, home: Path, log: Path) -> None:
        self.environment = PLAIN | {
            "PGBR_PG_BIN": os.environ["PGBR_PG_BIN"],
            "PGBR_HOME": str(home),
            "BASE_URL": f"http://127.0.0.1:{free_port()}",
            "PYTHONUNBUFFERED": "1",
        }
        self.home, self._log = home, log
        with log.open("wb") as file:
            self.process = subprocess.Popen(
                ["make", "run"], cwd=CHECKOUT, env=self.environment, stdin=subprocess.DEVNULL,
                stdout=file, stderr=file, start_new_session=True,
            )  # fmt: skip

    def said(self) -> str:
        return self._log.read_text()

    def link(self) -> str:
        def printed() -> re.Match[str] | None:
            assert self.process.poll() is None, self.said()
            return LINK.search(self.said()) if "Press Ctrl-C" in self.said() else None

        return until(printed, "make run prints a link", seconds=180)[0]

    def press_ctrl_c(self) -> None:
        os.killpg(self.process.pid, signal.SIGINT)

    def stop_database(self) -> str:
        """Run the stop command that `make run` prints on exit, and return its output."""
        named = STOP.search(self.said())
        assert named, self.said()
        command = named[1].split()
        done = subprocess.run(
            command, cwd=CHECKOUT, env=self.environment, capture_output=True, text=True, check=True
        )
        return done.stdout

    def running(self) -> list[str]:
        """Command lines of whatever still uses their folder."""
        return [command.replace("\0", " ") for command in mentioning(str(self.home)).values()]


@pytest.fixture
def newcomer(tmp_path: Path) -> Iterator[Newcomer]:
    # The path must be short and accessible to the server's account, because it holds a Unix socket.
    home = Path(tempfile.mkdtemp(prefix="pgbr-w-", dir="/tmp"))
    home.chmod(0o755)
    started = Newcomer(home, tmp_path / "run.log")
    yield started
    if started.process.poll() is None:
        started.press_ctrl_c()
        started.process.wait(60)
    if started.running():
        started.stop_database()
    shutil.rmtree(home, ignore_errors=True)


@pytest.fixture
def url() -> Iterator[str]:
    server, name = servers.get(17), f"newcomer_{uuid.uuid4().hex[:8]}"
    sample.make(server, name)
    yield server.url(name)
    server.drop_database(name)


def steps() -> list[str]:
    """The README's numbered steps, each on one line."""
    section = (CHECKOUT / "README.md").read_text().split(HEADING, 1)[1].split("\n## ", 1)[0]
    return [" ".join(step.split()) for step in re.split(r"^\d+\. ", section, flags=re.MULTILINE)[1:]]


def follow(page: Page, step: str, values: dict[str, str]) -> None:
    """Fill what is **bold** and press what is *slanted*, in their order."""
    for mark in MARKED.finditer(step):
        if field := mark["field"]:
            page.get_by_label(re.compile(rf"^{field}:?$")).fill(values[field])
        else:
            name = mark["button"]
            button = page.get_by_role("button", name=name, exact=True)
            page.get_by_role("link", name=name, exact=True).or_(button).first.click()


def test_readme_steps_lead_from_make_run_to_a_backup_a_schedule_and_a_clean_stop(
    chromium: Browser, newcomer: Newcomer, url: str
) -> None:
    link = newcomer.link()
    processes = descendants(newcomer.process.pid)
    values = {"New password": PASSWORD, "Confirm password": PASSWORD, "Name": "shop", "URL": url}
    context = chromium.new_context()
    page = context.new_page()
    page.goto(link)
    *backup_steps, schedule_step = steps()
    for step in backup_steps:
        follow(page, step, values)
    expect(page.locator(".badge-completed").first).to_be_visible(timeout=120_000)
    dumps = list((newcomer.home / "backups").glob("shop/*.dump"))
    assert [dump.read_bytes()[:5] for dump in dumps] == [b"PGDMP"]
    follow(page, schedule_step, values)
    expect(page.get_by_text("shop will be backed up every night")).to_be_visible()
    context.close()

    newcomer.press_ctrl_c()
    newcomer.process.wait(60)
    until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in processes), "everything has ended")
    assert "stopped" in newcomer.stop_database()
    until(lambda: not newcomer.running(), "the embedded server has ended")
