"""Whether the system ends a command with whoever started it is found out once, and told by the doctor."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from jobs.health.doctor.finding import Level
from jobs.health.doctor.host import check_parent_death_signal
from jobs.pgtools.programs.process import _pdeathsig_prefix, die_with_parent_prefix
from tests.pgtools.programs.test_process import alive
from tests.waiting import until
from tests.workers import CHECKOUT

# Begins only once its parent is gone, as on a machine so busy that the worker was killed before setpriv ran.
# It is told who that is ($0): by its own start the worker may be dead, and $PPID somebody who lives for ever.
LATE = 'while kill -0 "$0" 2>/dev/null; do sleep 0.02; done; exec "$@"'
WORKER = """
import os, subprocess, sys, time
from jobs.pgtools.programs.process import die_with_parent_prefix
late, *command = sys.argv[1:]
prefix = die_with_parent_prefix("KILL")
child = subprocess.Popen(["/bin/sh", "-c", late, str(os.getpid()), *prefix, *command])
print(child.pid, flush=True)
time.sleep(600)
"""


@pytest.fixture(autouse=True)
def asked_anew() -> Iterator[None]:
    _pdeathsig_prefix.cache_clear()
    yield
    _pdeathsig_prefix.cache_clear()


def test_linux_sends_the_signal_that_is_wanted() -> None:
    assert die_with_parent_prefix("KILL")[1:4] == ("--pdeathsig", "KILL", "--")
    assert die_with_parent_prefix("TERM")[1:4] == ("--pdeathsig", "TERM", "--")
    assert check_parent_death_signal().level is Level.OK


def test_what_was_started_by_one_who_is_gone_does_not_begin(tmp_path: Path) -> None:
    begun = tmp_path / "begun"
    command = [sys.executable, "-c", WORKER, LATE, "sh", "-c", 'echo > "$0"; exec sleep 600', str(begun)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=CHECKOUT) as worker:
        assert worker.stdout is not None
        pid = int(worker.stdout.readline())
        worker.kill()
    until(lambda: not alive(pid), "it has ended")
    assert not begun.exists()


@pytest.mark.parametrize("has_one", [False, True], ids=["none", "BusyBox's"])
def test_a_setpriv_that_is_missing_or_lacks_the_option_is_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_one: bool
) -> None:
    if has_one:
        (tmp_path / "setpriv").write_text("#!/bin/sh\nexit 1\n")
        (tmp_path / "setpriv").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert die_with_parent_prefix("KILL") == ()
    assert check_parent_death_signal().level is Level.WARNING
