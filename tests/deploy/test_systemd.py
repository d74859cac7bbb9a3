"""The units, as systemd itself reads them, and whether their limits fit what the processes need."""

from __future__ import annotations

import runpy
import subprocess
from pathlib import Path

import pytest
from django.conf import settings

from jobs.worker.queue_process import CLEANUP_SECONDS
from pgbr import help_text, web_sizing
from tests.debian import program
from tests.deploy.systemctl import Unit
from tests.workers import CHECKOUT

UNITS = CHECKOUT / "deploy" / "systemd"
NAMES = ["pgbr-web.service", "pgbr-worker.service"]
EXPOSURE = 25  # tenths; what systemd calls OK ends at 45


def unit(name: str) -> Unit:
    return Unit(UNITS / name)


@pytest.fixture
def installed(tmp_path: Path) -> list[str]:
    """Return copies of the unit files that point to a stub installation in `tmp_path`."""
    path = tmp_path / "pgbr" / ".venv" / "bin" / "pgbr"
    path.parent.mkdir(parents=True)
    path.write_text("#!/bin/sh\n")
    path.chmod(0o755)
    for name in NAMES:
        (tmp_path / name).write_text((UNITS / name).read_text().replace("/opt/pgbr", str(tmp_path / "pgbr")))
    return [str(tmp_path / name) for name in NAMES]


def analyze(*arguments: str) -> str:
    command = [program("systemd-analyze", "systemd"), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stderr


def test_unit_files_pass_systemd_analyze_verify(installed: list[str]) -> None:
    assert analyze("verify", "--man=no", "--recursive-errors=no", *installed) == ""


@pytest.mark.parametrize("name", NAMES)
def test_unit_files_stay_below_the_systemd_security_exposure_threshold(
    installed: list[str], name: str
) -> None:
    path = next(path for path in installed if path.endswith(name))
    analyze("security", "--offline=true", f"--threshold={EXPOSURE}", path)


def test_worker_unit_stop_timeout_leaves_time_to_requeue_running_jobs() -> None:
    worker = unit("pgbr-worker.service")
    assert worker.seconds("TimeoutStopSec") > settings.SHUTDOWN_GRACE_SECONDS + 2 * CLEANUP_SECONDS
    assert worker.of("KillMode") == "mixed"


def test_web_unit_stop_timeout_and_open_file_limit_suffice_for_gunicorn() -> None:
    web, gunicorn = unit("pgbr-web.service"), runpy.run_path(str(CHECKOUT / "gunicorn.conf.py"))
    assert web.seconds("TimeoutStopSec") > gunicorn["graceful_timeout"]
    assert web.of("KillMode") == "mixed"
    assert web.seconds("LimitNOFILE") >= web_sizing.required_open_files()


@pytest.mark.parametrize("name", NAMES)
def test_systemd_units_run_only_pgbr_commands_that_exist(name: str) -> None:
    for line in filter(None, (unit(name).of("ExecStart"), unit(name).of("ExecStartPre"))):
        executable, command = line.split()
        assert executable == "/opt/pgbr/.venv/bin/pgbr"
        assert help_text.exists(command), line
