"""The tutorial runs as written, from an empty state directory. Only its installation is substituted."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import urljoin

import psycopg
import pytest
import requests

from pgbr.embedded import server
from pgbr.postgres.servers.free_port import free_port
from tests.documents.pages import blocks, follow
from tests.documents.transcripts import Transcript
from tests.waiting import PATIENCE, until
from tests.workers import CHECKOUT, INHERITED

pytestmark = pytest.mark.slow

PAGE = CHECKOUT / "docs" / "tutorial.md"
DIRECTORY = "/tmp/pgbr-tutorial"
ADDRESS = "http://127.0.0.1:8000"
PASSWORD = "a-long-passphrase"
# The first start creates a server and all tables, while other tests compete for the processors.
SLOW_STEP_SECONDS = 5 * PATIENCE


@pytest.fixture
def directory():
    """Yield the substitute for the tutorial's directory. The servers' account must be able to reach it."""
    path = Path(tempfile.mkdtemp(prefix="pgbr-t-", dir="/tmp"))
    path.chmod(0o755)
    yield path
    for home in (path / "home" / "practice", path / "home"):
        server.stop(home)
    shutil.rmtree(path, ignore_errors=True)


@pytest.fixture
def page(directory, tmp_path):
    """Return the tutorial in a prepared terminal, whose user had a DATABASE_URL of their own."""
    environment = {name: os.environ[name] for name in INHERITED if name in os.environ}
    environment["DATABASE_URL"] = "not for pgbr"
    environment["BASE_URL"] = f"http://127.0.0.1:{free_port()}"
    environment["PGBR_ENV_FILE"] = os.devnull  # An installed pgbr does not read the checkout's file.
    page = Transcript(PAGE, tmp_path, environment)
    page.values[DIRECTORY] = str(directory)
    page.shown_as |= {str(directory): DIRECTORY, environment["BASE_URL"]: ADDRESS}
    (tmp_path / "docs").symlink_to(PAGE.parent)
    install(directory / "venv" / "bin")
    _, prepare, _ = blocks(PAGE)
    printed = follow(prepare.replace(DIRECTORY, str(directory)) + "env -0", tmp_path, page.environment)
    page.environment = dict(line.split("=", 1) for line in printed.split("\0") if line)
    return page


@pytest.fixture
def first_terminal(page, tmp_path):
    """Yield the process of `pgbr run`, which writes to run.log."""
    with (tmp_path / "run.log").open("wb") as log:
        process = subprocess.Popen(
            shlex.split(blocks(PAGE)[-1]), cwd=tmp_path, env=page.environment, stdin=subprocess.DEVNULL,
            stdout=log, stderr=log, start_new_session=True,
        )  # fmt: skip
    yield process
    if process.poll() is None:
        press_ctrl_c(process)


@pytest.fixture
def browser():
    with requests.Session() as session:
        session.trust_env = False
        session.headers["Connection"] = "close"  # The server may close an idle one just as it is reused.
        yield session


def install(programs):
    """Make the checkout's code stand in for the installed package, which tests/package covers."""
    programs.mkdir(parents=True)
    (programs / "activate").write_text(f'export PATH="{programs}:$PATH"\n')
    (programs / "python").write_text(f'#!/bin/sh\nPYTHONPATH="{CHECKOUT}" exec "{sys.executable}" "$@"\n')
    (programs / "python").chmod(0o755)


def press_ctrl_c(process):
    os.killpg(process.pid, signal.SIGINT)
    return process.wait(120)


def log_in(page, process, browser):
    """Wait for the lines that the tutorial announces, and set a password through their link.

    Return the address of the Overview.
    """

    def printed():
        text = (page.folder / "run.log").read_text()
        assert process.poll() is None, text
        return text if "Press Ctrl-C" in text else None

    text = until(printed, "pgbr run is ready", seconds=SLOW_STEP_SECONDS)
    shown = re.search(r"```text\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
    for line in shown.replace(ADDRESS, page.environment["BASE_URL"]).splitlines():
        assert line.removesuffix("...") in text
    form = browser.get(re.search(r"http://\S+/login/\S+", text)[0], timeout=PATIENCE)
    assert "Set password and log in" in form.text
    overview = submit(browser, form, form.url, new_password1=PASSWORD, new_password2=PASSWORD)
    assert "Add database" in overview.text
    return overview.url


def submit(browser, form, action, **fields):
    fields["csrfmiddlewaretoken"] = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', form.text)[1]
    return browser.post(urljoin(form.url, action), data=fields, timeout=PATIENCE)


def wait_for(browser, url, label):
    """Reload a page until it has a label that the tutorial names, and return the response."""
    assert f"**{label}**" in PAGE.read_text()

    def shown():
        response = browser.get(url, timeout=PATIENCE)
        return response if label in response.text else None

    return until(shown, f"the page shows {label}", seconds=SLOW_STEP_SECONDS)


def click(browser, url, label):
    """Wait for a link on a page, and return its address."""
    return urljoin(url, re.search(rf'href="([^"]+)"[^>]*>{label}', wait_for(browser, url, label).text)[1])


def apply_preview(browser, overview):
    jobs = click(browser, overview, "Jobs")
    preview = wait_for(browser, click(browser, jobs, "Repair preview"), "Apply")
    action = re.search(r'action="([^"]+/apply/)"', preview.text)[1]
    repair = submit(
        browser, preview, action, word="shop", step="go", keep_bookkeeping="on", merge_values="on"
    )
    assert "Reverted changes" in wait_for(browser, repair.url, "Repaired rows").text
    wait_for(browser, repair.url, "Undo …")
    wait_for(browser, overview, "Needs attention")


def orders(url):
    with psycopg.connect(url) as session:
        return session.execute("SELECT * FROM orders ORDER BY id").fetchall()


def test_tutorial_reverts_a_delete_keeps_later_orders_and_leaves_nothing(
    page, first_terminal, directory, browser
):
    overview = log_in(page, first_terminal, browser)
    page.run(until="pgbr backup")
    url = follow("python docs/practice.py url", page.folder, page.environment).strip()
    metadata_server = server.status(directory / "home")
    assert f":{metadata_server.port}/" not in url
    original = orders(url)

    page.run(until="DELETE")
    assert orders(f"{url}_copy") == original
    chart = wait_for(browser, click(browser, overview, "Recovery chart"), "Recovery window")
    assert 'class="window-chart"' in chart.text
    page.run(until="pgbr history")
    damaged = orders(url)
    new = [row for row in damaged if row not in original]
    assert (len(original), len(damaged), len(new)) == (1000, 992, 2)

    page.values["TRANSACTION_ID"] = re.search(r"--transaction (\S+)", page.step())[1]
    page.step()
    assert orders(url) == damaged
    apply_preview(browser, overview)
    page.run(until="practice.py stop")
    assert orders(url) == original + new

    servers = [metadata_server.pid, server.status(directory / "home" / "practice").pid]
    assert press_ctrl_c(first_terminal) == 0
    assert "Stopped" in (page.folder / "run.log").read_text()
    page.run()
    assert not directory.exists()
    until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in servers), "both servers have ended")
