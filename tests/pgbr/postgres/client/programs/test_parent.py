"""Child processes die with their parent through setpriv, and doctor warns where they cannot."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dashboard.health.doctor.host import check_parent_death_signal
from jobs.runtime.finding import Level
from pgbr.postgres.client.programs.parent import _pdeathsig_prefix, die_with_parent_prefix
from tests.processes import alive
from tests.waiting import until
from tests.workers import CHECKOUT

# Begins only once its parent is gone, as on a machine so busy that the worker was killed before setpriv ran.
# The parent's pid is passed as $0, because $PPID would be init if the worker is already dead.
LATE = 'while kill -0 "$0" 2>/dev/null; do sleep 0.02; done; exec "$@"'
WORKER = """
import os, subprocess, sys, time
from pgbr.postgres.client.programs.parent import die_with_parent_prefix
late, *command = sys.argv[1:]
prefix = die_with_parent_prefix("KILL")
child = subprocess.Popen(["/bin/sh", "-c", late, str(os.getpid()), *prefix, *command])
print(child.pid, flush=True)
time.sleep(600)
"""


@pytest.fixture(autouse=True)
def clear_prefix_cache() -> Iterator[None]:
    _pdeathsig_prefix.cache_clear()
    yield
    _pdeathsig_prefix.cache_clear()


def test_parent_death_prefix_passes_the_requested_signal_to_setpriv() -> None:
    assert die_with_parent_prefix("KILL")[1:4] == ("--pdeathsig", "KILL", "--")
    assert die_with_parent_prefix("TERM")[1:4] == ("--pdeathsig", "TERM", "--")
    assert check_parent_death_signal().level is Level.OK


def test_child_command_does_not_run_if_its_parent_died_before_setpriv_started(tmp_path: Path) -> None:
    begun = tmp_path / "begun"
    command = [sys.executable, "-c", WORKER, LATE, "sh", "-c", 'echo > "$0"; exec sleep 600', str(begun)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=CHECKOUT) as worker:
        assert worker.stdout is not None
        pid = int(worker.stdout.readline())
        worker.kill()
    until(lambda: not alive(pid), "it has ended")
    assert not begun.exists()


@pytest.mark.parametrize("has_one", [False, True], ids=["none", "BusyBox's"])
def test_doctor_warns_if_setpriv_is_missing_or_lacks_pdeathsig(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_one: bool
) -> None:
    if has_one:
        (tmp_path / "setpriv").write_text("#!/bin/sh\nexit 1\n")
        (tmp_path / "setpriv").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert die_with_parent_prefix("KILL") == ()
    assert check_parent_death_signal().level is Level.WARNING
