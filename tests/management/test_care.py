"""`manage.py run` takes care of the embedded database meanwhile."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from jobs.management.launcher import restart_if_crashed
from pgbr.embedded import server
from pgbr.postgres.os_user import LocalServerError
from tests.workers import CHECKOUT

HOME = Path("/srv/pgbr")


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    homes: list[object] = []
    monkeypatch.setattr(server, "ensure", homes.append)
    return homes


def test_one_that_was_killed_is_started_again(
    monkeypatch: pytest.MonkeyPatch, started: list[object], capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(server, "has_crashed", lambda _: True)
    restart_if_crashed(HOME)
    assert "Restarting it" in capsys.readouterr().err
    assert started == [HOME]


def test_one_that_was_stopped_is_left_alone(
    monkeypatch: pytest.MonkeyPatch, started: list[object], capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(server, "has_crashed", lambda _: False)
    restart_if_crashed(HOME)
    assert (capsys.readouterr().err, started) == ("", [])


def test_one_that_does_not_start_is_told_and_tried_again(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def full(_: object) -> None:
        raise LocalServerError("The disk is full.")

    monkeypatch.setattr(server, "has_crashed", lambda _: True)
    monkeypatch.setattr(server, "ensure", full)
    restart_if_crashed(HOME)
    assert "The disk is full. Retrying" in capsys.readouterr().err


def test_who_watches_holds_no_django() -> None:
    code = "import sys, jobs.management.launcher; sys.exit('django' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=CHECKOUT, check=False).returncode == 0
