from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from jobs.pgtools.programs import binaries
from pgbr.embedded import server
from pgbr.embedded.home import Config
from pgbr.postgres import conda, server_tools
from pgbr.postgres.cluster import Cluster
from pgbr.postgres.free_port import free_port, port_is_free
from pgbr.postgres.os_user import server_account
from pgbr.postgres.server_tools import ClusterError, ServerTools, ensure_server_tools, find_server_tools
from tests import servers
from tests.embedded.conftest import connect

pytestmark = pytest.mark.slow


def fake(folder: Path, version: str) -> Path:
    """A folder of programs that say they are of that version."""
    folder.mkdir(parents=True)
    for program in server_tools.PROGRAMS:
        (folder / program).write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {version}'\n")
        (folder / program).chmod(0o755)
    return folder


@pytest.fixture
def no_system_postgresql(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine without PostgreSQL."""
    monkeypatch.setattr(server_tools, "leftover_wheel", lambda: None)
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    monkeypatch.setenv("PATH", "/nonexistent")
    monkeypatch.delenv("PGBR_PG_BIN", raising=False)


@pytest.fixture
def offline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(conda.MIRROR_VARIABLE, "file:///nonexistent/conda-forge")


@pytest.mark.usefixtures("no_system_postgresql", "offline")
@pytest.mark.parametrize("newest", ["17.97", "17.99"])
def test_the_newest_minor_release_is_chosen(place: Path, newest: str) -> None:
    """Otherwise a release installed for its security fixes would not be used."""
    fake(place / "17" / "bin", newest)
    fake(place / "18" / "bin", "18.1")
    package = fake(place / "package", "17.98")
    assert ensure_server_tools(17, place, [package]).bin == (
        package if newest == "17.97" else place / "17" / "bin"
    )


@pytest.mark.usefixtures("no_system_postgresql", "offline")
def test_a_new_server_uses_17_from_conda_forge(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (place / "pgtools").symlink_to(servers.cache())
    monkeypatch.setenv("PGBR_PG_BIN", str(fake(place / "newer", "18.99")))
    chosen = server.programs_for_new_server(Config(place))
    assert chosen.version is not None
    assert chosen.version[0] == 17
    assert chosen.bin.parents[1].name == "conda-forge"


@pytest.mark.usefixtures("no_system_postgresql", "offline")
def test_newest_installed_is_taken_where_17_cannot_be_installed(
    place: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for version in ("13.9", "15.2", "16.9", "garbage"):
        fake(place / "pgtools" / version.partition(".")[0] / "bin", version)
    newest = fake(place / "pgtools" / "other" / "bin", "16.10")
    assert server.programs_for_new_server(Config(place)).bin == newest
    assert "postgresql-17 (Debian" in capsys.readouterr().err
    assert find_server_tools(15, place / "pgtools").bin == place / "pgtools" / "15" / "bin"


@pytest.mark.usefixtures("no_system_postgresql")
def test_programs_on_the_path_are_found(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = fake(place / "bin", "16.1 (Homebrew)")
    monkeypatch.setenv("PATH", f"{folder}:/usr/bin:/bin")
    assert find_server_tools(None, Path("/nonexistent")).bin == folder


@pytest.mark.usefixtures("no_system_postgresql", "offline")
def test_missing_programs_are_an_error_that_says_what_to_install(new_home: Path) -> None:
    with pytest.raises(ClusterError, match=r"17 could not be installed.*postgresql-17.*DATABASE_URL"):
        server.ensure(new_home)
    fake(new_home / "pgtools" / "18" / "bin", "18.1")
    (new_home / "embedded" / "data").mkdir()
    (new_home / "embedded" / "data" / "PG_VERSION").write_text("16\n")
    with pytest.raises(ClusterError, match=r"PostgreSQL 16 server.*postgresql-16.*pgtools install 16"):
        server.ensure(new_home)


def test_programs_that_are_incomplete_or_broken_have_no_version(place: Path) -> None:
    folder = fake(place / "bin", "16.1")
    assert ServerTools(folder).version == (16, 1)
    (folder / "postgres").write_text("not a program")
    assert ServerTools(folder).version is None
    (folder / "initdb").unlink()
    assert ServerTools(folder).version is None


def test_data_of_another_major_are_served_by_programs_of_that_major(new_home: Path) -> None:
    tree = binaries.install_toolset(16, servers.cache())
    (new_home / "embedded").mkdir(parents=True)
    for folder in (new_home, new_home / "embedded"):
        folder.chmod(0o711)
    data, run = new_home / "embedded" / "data", new_home / "embedded" / "run"
    old = Cluster(tree.bin, data, run, account=server_account(), library_path=tree.library_path)
    old.init("postgres", "secret")
    (new_home / "embedded" / "superuser").write_text("secret")
    (new_home / "pgtools").mkdir()
    (new_home / "pgtools" / "16").symlink_to(tree.bin.parent)
    with connect(server.ensure(new_home)) as conn:
        assert conn.info.server_version // 10000 == 16


def test_children_inherit_none_of_our_environment_and_files(
    place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = fake(place / "bin", "16.1")
    (folder / "postgres").write_text("#!/bin/sh\nenv; ls -l /proc/self/fd; umask; pwd; id -u\n")
    monkeypatch.setenv("PGPASSWORD", "hidden")
    monkeypatch.setenv("SECRET_KEY", "hidden")
    reading, writing = os.pipe()
    os.set_inheritable(writing, True)
    seen = ServerTools(folder).run("postgres", account=server_account()).stdout
    assert "hidden" not in seen
    assert os.readlink(f"/proc/self/fd/{writing}") not in seen
    assert seen.splitlines()[-3:-1] == ["0077", "/"]
    os.close(reading)
    os.close(writing)


def test_taken_port_is_not_free() -> None:
    port = free_port()
    assert port_is_free(port)
    with socket.create_server(("127.0.0.1", port)):
        assert not port_is_free(port)


def test_programs_that_cannot_be_run_are_an_error_that_names_them(place: Path) -> None:
    with pytest.raises(ClusterError, match=f"{place}/initdb could not be run"):
        ServerTools(place).run("initdb", account=None)
