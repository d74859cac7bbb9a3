"""The searches for leftover processes find them, or fail if they are not allowed to look."""

import os
import subprocess
import sys

import pytest

from tests import processes
from tests.debian import program
from tests.environment import CHECKOUT


def test_a_process_is_found_by_its_environment_and_directory_until_it_exits(tmp_path):
    account = processes.NOBODY if os.geteuid() == 0 else None
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(["/bin/cat"], cwd=tmp_path, env={"MARK": tmp_path}, user=account, **pipes) as child:
        child.stdin.write(b"started\n")
        child.stdout.readline()
        assert processes.mentioning(str(tmp_path)) == {child.pid: "/bin/cat\0"}
        assert processes.working_directories()[child.pid] == str(tmp_path)

    assert processes.mentioning(str(tmp_path)) == {}
    assert child.pid not in processes.working_directories()


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root runs servers under other accounts")
@pytest.mark.parametrize("search", ["mentioning('pg_dump')", "working_directories()"])
def test_a_search_fails_if_root_cannot_inspect_other_accounts(search):
    as_in_a_container = [program("setpriv", "util-linux"), "--bounding-set=-sys_ptrace", "--inh-caps=-all"]
    command = [sys.executable, "-c", f"from tests import processes; processes.{search}"]

    result = subprocess.run([*as_in_a_container, *command], cwd=CHECKOUT, capture_output=True, text=True)

    assert result.returncode == 1
    assert "--cap-add SYS_PTRACE" in result.stderr
