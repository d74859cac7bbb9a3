"""The wheel and the sdist: their contents, and the wheel installed in a fresh virtual environment."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import tarfile
import urllib.request
from email import message_from_bytes
from pathlib import Path
from zipfile import ZipFile

import pytest
from packaging.requirements import Requirement

from pgbr import __version__
from pgbr.postgres.servers.free_port import free_port
from tests.jobs.backup.restore_tools import toolset
from tests.package import venvs
from tests.pgbr.embedded.conftest import make_place
from tests.waiting import until
from tests.workers import CHECKOUT

pytestmark = pytest.mark.slow

PACKAGES = ("pgbr", "jobs", "schedules", "dashboard")
DIST_INFO = f"pgbr-{__version__}.dist-info"


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return venvs.build("wheel", CHECKOUT, tmp_path_factory.mktemp("dist"))


def contents(wheel):
    with ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def source_files(folder):
    found = (path for path in (CHECKOUT / folder).rglob("*") if path.is_file() and path.suffix != ".pyc")
    return {str(path.relative_to(CHECKOUT)) for path in found}


def listed_in(name):
    lines = (line.partition("#")[0].strip() for line in (CHECKOUT / name).read_text().splitlines())
    return {Requirement(line) for line in lines if line}


def test_the_wheel_has_every_source_file_and_nothing_else(wheel):
    expected = {name for package in PACKAGES for name in source_files(package)}
    expected |= {f"pgbr/{name}" for name in source_files("templates")}
    expected |= {f"pgbr/{name}" for name in source_files("docs") - source_files("docs/site")}

    assert {name for name in contents(wheel) if not name.startswith(DIST_INFO)} == expected


def test_the_dependencies_come_from_the_requirements_files(wheel):
    lines = message_from_bytes(contents(wheel)[f"{DIST_INFO}/METADATA"]).get_all("Requires-Dist")
    required = {Requirement(line) for line in lines if "extra ==" not in line}
    optional = {Requirement(line.partition(";")[0]) for line in lines if "extra ==" in line}

    assert required == listed_in("requirements.txt")
    assert optional == listed_in("requirements-extra.txt")
    for package, extra in [("apprise", "apprise"), ("azure-storage-blob", "azure")]:
        assert any(line.startswith(package) and line.endswith(f"extra == '{extra}'") for line in lines)
    assert [line for line in lines if "pytest" in line] == []


def test_the_sdist_builds_the_same_wheel(wheel, tmp_path):
    with tarfile.open(venvs.build("sdist", CHECKOUT, tmp_path)) as archive:
        archive.extractall(tmp_path, filter="data")
    source = tmp_path / f"pgbr-{__version__}"

    assert contents(venvs.build("wheel", source, tmp_path / "dist")) == contents(wheel)
    assert {".env", ".venv", "var"} & {path.name for path in source.iterdir()} == set()


class Installed:
    """An installed pgbr, run from a directory with files that it must not load."""

    def __init__(self, root: Path, wheel: Path) -> None:
        self.venv, self.cwd = root / "venv", root / "project"
        self.state = root / ".local" / "share" / "pgbr"
        self.url = f"http://127.0.0.1:{free_port()}"
        self.environment = {"PATH": f"{self.venv}/bin:{os.environ['PATH']}", "HOME": str(root)}
        venvs.create(self.venv)
        venvs.install(self.venv, wheel)
        for name in (*(f"{package}/__init__.py" for package in PACKAGES), "gunicorn.conf.py"):
            (self.cwd / name).parent.mkdir(parents=True, exist_ok=True)
            (self.cwd / name).write_text("raise SystemExit('loaded from the current directory')")
        (self.cwd / ".env").write_text("DATABASE_URL=read-from-the-current-directory\n")
        self.state.mkdir(parents=True)
        (self.state / ".env").write_text(f"BASE_URL={self.url}\nPGBR_PG_BIN={toolset(17).bin}\n")

    def run(self, *argv, **environment):
        return subprocess.run(
            argv,
            cwd=self.cwd,
            env=self.environment | environment,
            capture_output=True,
            text=True,
            check=False,
        )

    def output(self, *argv, **environment):
        done = self.run(*argv, **environment)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def get(self, path):
        with urllib.request.urlopen(self.url + path) as response:
            return response.headers.get_content_type(), response.read().decode()


@pytest.fixture(scope="module")
def installed(wheel):
    root = make_place()
    found = Installed(root, wheel)
    yield found
    found.output("pgbr", "embedded_db", "stop")
    shutil.rmtree(root)


def test_installed_command_prints_its_version_and_the_name_it_was_invoked_by(installed):
    assert installed.output("pgbr", "--version") == f"pgbr {__version__}\n"
    assert "Usage: pgbr COMMAND" in installed.output("pgbr", "--help")
    assert "Usage: ../venv/bin/pgbr COMMAND" in installed.output("../venv/bin/pgbr", "--help")


def test_demo_succeeds_with_its_state_in_the_data_directory(installed):
    output = installed.output("pgbr", "demo")

    assert "Next: `pgbr run`" in output
    assert "$ pgbr repair shop --transaction " in output
    assert "Nothing is missing" in output
    manifest = next((installed.state / "backups").rglob("*.json"))
    assert json.loads(manifest.read_text())["pgbr_version"] == __version__


def test_run_serves_a_styled_login_page(installed, tmp_path):
    log = tmp_path / "run.log"
    with log.open("wb") as file:
        process = subprocess.Popen(
            ["pgbr", "run"], cwd=installed.cwd, env=installed.environment, stdout=file, stderr=file
        )
    try:
        until(lambda: "Press Ctrl-C" in log.read_text() or process.poll() is not None, "pgbr run has started")
        assert f"{installed.url}/login/" in log.read_text()
        _, page = installed.get("/admin/login/")
        stylesheets = re.findall(r'<link rel="stylesheet"[^>]* href="([^"]+)"', page)
        assert {"/static/pgbr/pgbr.css", "/static/admin/css/base.css"} <= set(stylesheets)
        assert {installed.get(path)[0] for path in stylesheets} == {"text/css"}
        assert f"pgbr {__version__}" in page.partition("<footer")[2]
        assert "<code>pgbr user login-link</code>" in page
        assets = re.findall(r'"(/static/[^"]+)"', installed.get("/api/v1/docs")[1])
        assert [installed.get(path)[0] for path in assets] == ["text/css"] * 2 + ["text/javascript"] * 2
        until(lambda: "started the backup process" in log.read_text(), "the worker has started")
    finally:
        process.send_signal(signal.SIGINT)
        code = process.wait(60)
    assert code == 0, log.read_text()
    assert "`pgbr embedded-db stop`" in log.read_text()


def test_settings_follow_pgbr_home_and_xdg_data_home(installed):
    other = installed.cwd.parent / "other"
    (other / "pgbr").mkdir(parents=True)
    (other / "pgbr" / ".env").write_text("BASE_URL=http://other.test\n")
    code = "from pgbr import env; print(env.home(), env.text('BASE_URL'))"

    for environment in ({"PGBR_HOME": f"{other}/pgbr"}, {"XDG_DATA_HOME": str(other)}):
        output = installed.output("python", "-P", "-c", code, **environment)
        assert output.split() == [f"{other}/pgbr", "http://other.test"]


def test_editable_install_is_treated_as_a_checkout_and_uses_its_templates(tmp_path):
    venvs.create_with_dependencies(tmp_path)
    venvs.install(tmp_path, "--no-deps", "--offline", "--no-build-isolation", "--editable", CHECKOUT)
    code = "from pgbr import paths; print(paths.INSTALLED, paths.TEMPLATES)"

    output = subprocess.check_output([tmp_path / "bin" / "python", "-c", code], cwd=tmp_path, text=True)

    assert output.split() == ["False", str(CHECKOUT / "templates")]
