from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from pgbr.embedded import server
from pgbr.embedded.home import Connection
from pgbr.postgres.servers import postmaster
from pgbr.postgres.servers.os_user import Account, find_account
from tests.processes import alive, kill, working_directories
from tests.workers import CHECKOUT

# These tests cover behavior that only occurs when running as root.
collect_ignore = [] if os.geteuid() == 0 else ["test_as_root.py", "test_accounts.py", "test_keys_as_root.py"]


def make_place() -> Path:
    """Create an empty directory with a short path.

    It is in /dev/shm if that is large enough, because these servers run with fsync enabled.
    """
    memory = Path("/dev/shm")
    roomy = memory.is_dir() and shutil.disk_usage(memory).free > 2 << 30
    usable = roomy and os.access(memory, os.W_OK) and not os.statvfs(memory).f_flag & os.ST_NOEXEC
    folder = Path(tempfile.mkdtemp(prefix="pgbr-e-", dir=memory if usable else "/tmp"))
    folder.chmod(0o755)
    return folder


@pytest.fixture
def place() -> Iterator[Path]:
    """Yield a directory for this test, and stop all servers inside it afterwards."""
    folder = make_place()
    yield folder
    for version in folder.rglob("data/PG_VERSION"):
        shut_down(version.parent)
        known = server.connection(version.parents[2])
        if known and not known.host.startswith(str(folder)):
            shutil.rmtree(known.host)
    shutil.rmtree(folder)


@pytest.fixture
def new_home(place: Path) -> Path:
    """Return a PGBR_HOME that does not exist yet."""
    return place / "home"


@pytest.fixture(scope="session")
def stopped_home() -> Iterator[Path]:
    folder = make_place()
    server.ensure(folder / "home")
    server.stop(folder / "home")
    yield folder / "home"
    shutil.rmtree(folder)


@pytest.fixture
def home(place: Path, stopped_home: Path) -> Path:
    """Return a PGBR_HOME with a stopped server, copied from the directory in which it last ran."""
    return copy_home(stopped_home, place)


def copy_home(stopped: Path, place: Path) -> Path:
    subprocess.run(["cp", "-a", stopped, place / "home"], check=True)
    return place / "home"


def shut_down(data: Path) -> None:
    """Stop the server with an immediate shutdown. SIGKILL alone would leak its shared memory."""
    found = postmaster.read_pid_file(data)
    if found and found.pid in working_in(data):
        kill(found.pid, signal.SIGQUIT)
        wait_until(lambda: not alive(found.pid))
    end_server(data)


def end_server(data: Path) -> None:
    """Simulate a power failure by killing every process whose working directory is `data`."""
    kill_all(working_in(data))


def working_in(data: Path) -> list[int]:
    folder = str(data.resolve())
    return [pid for pid, where in working_directories().items() if where == folder]


def kill_all(pids: list[int]) -> None:
    for pid in pids:
        kill(pid)
    for pid in pids:
        wait_until(lambda pid=pid: not alive(pid))  # type: ignore[misc]


def server_pid(home: Path) -> int:
    found = postmaster.read_pid_file(home / "embedded" / "data")
    assert found is not None
    return found.pid


def wait_until(condition: Callable[[], bool], seconds: float = 30) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.002)


def connect(to: Connection, **changes: object) -> psycopg.Connection[tuple[object, ...]]:
    parts = {"host": to.host, "port": to.port, "user": to.user, "password": to.password, "dbname": to.dbname}
    return psycopg.connect(**(parts | changes), connect_timeout=10)  # type: ignore[arg-type]


def leave_row(to: Connection) -> None:
    with connect(to) as conn:
        conn.execute("CREATE TABLE kept (word text)")
        conn.execute("INSERT INTO kept VALUES ('here')")


def has_row(to: Connection) -> bool:
    with connect(to) as conn:
        return conn.execute("SELECT word FROM kept").fetchone() == ("here",)


def python(
    code: str, *arguments: object, prefix: tuple[str, ...] = (), path: Path = CHECKOUT
) -> subprocess.Popen[str]:
    """Start Python in a new session to run `code` in the checkout, with `path` as PYTHONPATH."""
    return subprocess.Popen(
        [*prefix, sys.executable, "-c", code, *map(str, arguments)],
        cwd=CHECKOUT,
        env=os.environ | {"PYTHONPATH": str(path)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def output_of(process: subprocess.Popen[str], seconds: float = 60) -> str:
    out, err = process.communicate(timeout=seconds)
    assert process.returncode == 0, err
    return out.strip()


ENSURE = (
    "import sys, pathlib; from pgbr.embedded.server import ensure; "
    "print(ensure(pathlib.Path(sys.argv[1])).port)"
)


def ordinary_user() -> Account | None:
    """Return the account `nobody` when running as root, or None for the current user."""
    return find_account("nobody") if os.geteuid() == 0 else None


def as_user(account: Account | None, function: Callable[[], object]) -> object:
    """Call `function` in a child process as `account`, and return its result via JSON.

    None means the current user. The child is forked rather than executed, because the account may not be able
    to read this interpreter's files.
    """
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        _answer(account, function, writing)
    os.close(writing)
    with os.fdopen(reading) as stream:
        text = stream.read()
    _, code = os.waitpid(child, 0)
    assert code == 0, text
    return json.loads(text)


def _answer(account: Account | None, function: Callable[[], object], writing: int) -> None:
    code, text = 1, ""
    try:
        if account is not None:
            os.setgroups([account.gid])
            os.setgid(account.gid)
            os.setuid(account.uid)
        code, text = 0, json.dumps(function())
    except BaseException:  # noqa: BLE001
        text = traceback.format_exc()
    finally:
        os.write(writing, text.encode())
        os._exit(code)
