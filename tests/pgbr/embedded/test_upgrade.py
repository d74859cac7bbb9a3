"""A major version upgrade of the embedded server either completes or changes nothing."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pytest

from pgbr.embedded import major_upgrade as embedded_upgrade
from pgbr.embedded import server as embedded
from pgbr.embedded.home import Config, Connection
from pgbr.embedded.major_upgrade import UpgradeResult, upgrade
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.os_user import server_account
from pgbr.postgres.servers.server_tools import ClusterError, ServerTools, find_server_tools
from tests import servers
from tests.pgbr.embedded.conftest import CHECKOUT, connect, make_place

pytestmark = pytest.mark.slow

OLD = 14
ROWS = 5000


def programs(major: int) -> ServerTools:
    return find_server_tools(major, servers.cache())


def nothing(_: Connection) -> None:
    """A callback for `upgrade` that makes no changes to the upgraded database."""


@pytest.fixture(scope="module")
def old_stopped_home() -> Path:
    """A PGBR_HOME whose server was made by an older PostgreSQL, with data of ours and of others."""
    home = make_place() / "home"
    tools = binaries.install_toolset(OLD, servers.cache())
    (home / "embedded").mkdir(parents=True)
    for folder in (home, home / "embedded"):
        folder.chmod(0o711)
    (home / "pgtools").mkdir()
    (home / "pgtools" / str(OLD)).symlink_to(tools.bin.parent)
    data, run = home / "embedded" / "data", home / "embedded" / "run"
    Cluster(tools.bin, data, run, account=server_account(), library_path=tools.library_path).init(
        embedded.SUPERUSER, "sup:er\\", settings=embedded.SETTINGS
    )
    (home / "embedded" / "superuser").write_text("sup:er\\")
    with connect(embedded.ensure(home)) as session:
        session.execute(f"CREATE TABLE precious AS SELECT generate_series(1, {ROWS}) AS n")
        session.execute("CREATE SEQUENCE tickets START 42; SELECT nextval('tickets')")
    with connect(embedded.superuser(home)) as session:
        session.autocommit = True
        session.execute("CREATE ROLE sample LOGIN PASSWORD 'sample'")
        session.execute("CREATE DATABASE \"a = 'sample'\" OWNER sample")
    embedded.stop(home)
    return home


@pytest.fixture
def old_home(place: Path, old_stopped_home: Path) -> Path:
    subprocess.run(["cp", "-a", old_stopped_home, place / "home"], check=True)
    return place / "home"


def assert_intact(home: Path, major: int) -> None:
    """Assert that the server starts with this major version and all data, and no upgrade files remain."""
    with connect(embedded.ensure(home)) as session:
        assert session.info.server_version // 10000 == major
        assert session.execute("SELECT count(*), sum(n) FROM precious").fetchone() == (
            ROWS,
            ROWS * (ROWS + 1) // 2,
        )
        assert session.execute("SELECT last_value, is_called FROM tickets").fetchone() == (42, True)
    server = embedded.connection(home)
    assert server
    with psycopg.connect(
        host=server.host, port=server.port, user="sample", password="sample", dbname="a = 'sample'"
    ) as session:
        owner = "SELECT datdba::regrole::text FROM pg_database WHERE datname = current_database()"
        assert session.execute(owner).fetchone() == ("sample",)
    assert not (home / "embedded" / "upgrade").exists()


def test_embedded_major_upgrade_migrates_all_data_and_keeps_the_old_directory(old_home: Path) -> None:
    before = embedded.ensure(old_home)
    settled = []

    def settle(database: Connection) -> None:
        with connect(database) as session:
            settled.append(session.info.server_version // 10000)

    done = upgrade(old_home, programs, settle)
    assert done == UpgradeResult(OLD, 17, done.old_data) if done else False
    assert settled == [17]
    assert embedded.connection(old_home) == before
    assert embedded.status(old_home).running
    assert_intact(old_home, 17)
    assert done
    assert (done.old_data / "PG_VERSION").read_text().strip() == str(OLD)
    assert upgrade(old_home, programs, nothing) is None


KILLED = """
import os, signal, sys
from pathlib import Path
from pgbr.embedded import major_upgrade as upgrade
from tests.pgbr.embedded.test_upgrade import nothing, programs

def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)

home, moment = Path(sys.argv[1]), sys.argv[2]
renames, rename = [], Path.rename

def counted(path, target):
    if path.name == "data" and "init" not in str(path):
        renames.append(path)
        if len(renames) == int(moment):
            die()
    return rename(path, target)

if moment == "copied":
    upgrade._count_rows = die
else:
    Path.rename = counted
upgrade.upgrade(home, programs, nothing)
"""


@pytest.mark.parametrize(("moment", "major"), [("copied", OLD), ("1", 17), ("2", 17)])
def test_killed_embedded_upgrade_leaves_a_complete_old_or_new_server(
    old_home: Path, moment: str, major: int
) -> None:
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, str(old_home), moment], cwd=CHECKOUT, capture_output=True, text=True
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    assert_intact(old_home, major)
    if major == OLD:
        assert upgrade(old_home, programs, nothing)
        assert_intact(old_home, 17)


def test_embedded_upgrade_without_enough_disk_space_changes_nothing(
    old_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=10**7))
    with pytest.raises(ClusterError, match=r"needs \d+ MB .* has 9 MB free. Nothing was changed"):
        upgrade(old_home, programs, nothing)
    assert_intact(old_home, OLD)


@pytest.mark.parametrize("name", ["home", "pg_wal_disk", "pg_wal"])
def test_the_space_for_an_upgrade_counts_the_data_but_not_the_wal(tmp_path, monkeypatch, name):
    config = Config(tmp_path / name)
    for directory in ("base", "pg_wal", "pg_wal/summaries"):
        (config.data / directory).mkdir(parents=True)
        (config.data / directory / "file").write_bytes(bytes(2**20))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    with pytest.raises(ClusterError, match=f"needs {2 + (embedded_upgrade.MARGIN_BYTES >> 20)} MB"):
        embedded_upgrade._require_disk_space(config)


def test_embedded_upgrade_is_abandoned_if_row_counts_differ(
    old_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts = iter([{"public.precious": ROWS}, {"public.precious": ROWS - 1}])
    monkeypatch.setattr(embedded_upgrade, "_count_rows", lambda _: next(counts))
    with pytest.raises(ClusterError, match=f"precious .* has {ROWS - 1} rows, but the original has {ROWS}"):
        upgrade(old_home, programs, nothing)
    assert_intact(old_home, OLD)


def test_embedded_start_without_the_old_versions_binaries_suggests_the_upgrade(place: Path) -> None:
    (place / "embedded" / "data").mkdir(parents=True)
    (place / "embedded" / "data" / "PG_VERSION").write_text("9\n")
    with pytest.raises(ClusterError, match=r"not changed.*embedded-db upgrade"):
        embedded.ensure(place)
