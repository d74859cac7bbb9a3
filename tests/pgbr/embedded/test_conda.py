"""The installer, with small packages in a channel that is served from 127.0.0.1."""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs import install
from pgbr.postgres.client.programs.toolset import TOOLS
from pgbr.postgres.servers import conda, extensions, server_tools
from tests.dashboard.management.conftest import call as call
from tests.pgbr.embedded.conftest import CHECKOUT

pytestmark = pytest.mark.slow

PLACEHOLDER = "/opt/anaconda1anaconda2anaconda3"


def program(name, version):
    return f"#!/bin/sh\necho '{name} (PostgreSQL) {version}'\necho '{PLACEHOLDER}'\n"


class Channel:
    def __init__(self, folder):
        self.folder, self.records, self.downloads = folder / "noarch", {}, []
        self.folder.mkdir(parents=True)

    def publish(self, version, **overrides):
        files = {f"bin/{name}": program(name, version) for name in (*TOOLS, *server_tools.PROGRAMS)}
        self.publish_files("postgresql", version, files, **overrides)

    def publish_files(self, name, version, files, **overrides):
        record = {"name": name, "version": version, "build": "0", "build_number": 0, "depends": []}
        paths = [
            {"_path": path, "path_type": "hardlink", "prefix_placeholder": PLACEHOLDER, "file_mode": "text"}
            for path in files
        ]
        files["info/index.json"] = json.dumps(record)
        files["info/paths.json"] = json.dumps({"paths": paths, "paths_version": 1})
        package = self.folder / f"{name}-{version}-0.tar.bz2"
        with tarfile.open(package, "w:bz2") as archive:
            for path, text in files.items():
                member = tarfile.TarInfo(path)
                member.size, member.mode = len(text), 0o775
                archive.addfile(member, io.BytesIO(text.encode()))
        data = package.read_bytes()
        record |= {"sha256": hashlib.sha256(data).hexdigest(), "size": len(data), "subdir": "noarch"}
        self.records[package.name] = record | overrides
        (self.folder / "repodata.json").write_text(json.dumps({"packages": self.records}))


@pytest.fixture
def channel(tmp_path, monkeypatch):
    found = Channel(tmp_path / "channel")

    class Handler(SimpleHTTPRequestHandler):
        def log_message(self, *_):
            if self.path.endswith(".tar.bz2") and self.command == "GET":
                found.downloads.append(self.path)

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=found.folder.parent)) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        monkeypatch.setenv(conda.MIRROR_VARIABLE, f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        found.publish("17.9")
        yield found
        server.shutdown()


@pytest.fixture
def into(tmp_path, settings):
    settings.PGTOOLS_FOLDER = tmp_path / "my home" / "pgtools"
    return settings.PGTOOLS_FOLDER


def go_offline(monkeypatch):
    monkeypatch.setenv(conda.MIRROR_VARIABLE, "file:///nonexistent")


def compiled_prefix(tools):
    return Path(subprocess.check_output([tools.tool("psql")], text=True).splitlines()[1])


def test_concurrent_installs_download_the_newest_minor_release_once(channel, into):
    channel.publish("17.10")
    channel.publish("18.1")
    with ThreadPoolExecutor(3) as pool:
        (tools,) = set(pool.map(partial(install.install_toolset, 17), [into] * 3))
    assert tools.version == (17, 10)
    assert len(channel.downloads) == 1
    assert tools.tool("psql").stat().st_mode & 0o777 == 0o755
    assert "rattler" not in sys.modules


@pytest.mark.parametrize(("sha256", "reason"), [("0" * 64, "(?i)hash|checksum"), (None, "no SHA-256")])
def test_conda_package_with_a_wrong_or_missing_checksum_is_not_installed(channel, into, sha256, reason):
    channel.publish("17.10", sha256=sha256)
    with pytest.raises(NoClientTools, match=reason) as caught:
        install.install_toolset(17, into)
    assert "127.0.0.1" not in str(caught.value)
    assert not list(into.glob("*/postgresql-*"))
    channel.publish("17.10")
    assert install.install_toolset(17, into).version == (17, 10)


def test_failed_client_tools_download_leaves_no_files_and_names_the_system_package(into, monkeypatch):
    go_offline(monkeypatch)
    with pytest.raises(NoClientTools, match=r"17 could not be installed from conda-forge.*postgresql-17 "):
        install.install_toolset(17, into)
    assert [path.name for path in (into / "conda-forge").iterdir()] == ["lock"]
    with pytest.raises(NoClientTools, match="cannot install PostgreSQL 9"):
        install.install_toolset(9, into)


def test_tool_install_on_musl_fails_and_names_the_alpine_package(channel, into, monkeypatch):
    monkeypatch.setattr(conda.platform, "libc_ver", lambda: ("", ""))
    with pytest.raises(NoClientTools, match=r"musl.*postgresql17 \(Alpine\)"):
        install.install_toolset(17, into)


@pytest.mark.parametrize("lost", [conda.MARKER, "bin/pg_dump"], ids=["interrupted", "damaged"])
def test_interrupted_or_incomplete_tool_installation_is_reinstalled(channel, into, lost):
    prefix = install.install_toolset(17, into).bin.parent
    (prefix / lost).unlink()
    assert install.installed_toolsets(into) == []
    assert install.install_toolset(17, into).bin.parent == prefix
    assert (prefix / lost).exists()


def test_moved_tool_installation_is_repaired_without_the_network(channel, into, tmp_path, monkeypatch):
    install.install_toolset(17, into)
    go_offline(monkeypatch)
    shutil.rmtree(channel.folder)
    (tools,) = install.installed_toolsets(into.rename(tmp_path / "moved"))
    assert compiled_prefix(tools) == tools.bin.parent
    assert tools.bin.is_relative_to(tmp_path / "moved")


def test_tool_installation_shows_a_progress_bar_on_a_terminal(channel, into):
    reading, terminal = os.openpty()
    code = (
        "import sys, pathlib; from pgbr.postgres.servers import conda;"
        "conda.ensure(pathlib.Path(sys.argv[1]), 'postgresql')"
    )
    subprocess.run([sys.executable, "-c", code, into], stderr=terminal, cwd=CHECKOUT, check=True)
    shown = os.read(reading, 4096).decode()
    os.close(reading)
    os.close(terminal)
    assert "Installing postgresql 17.9 from conda-forge" in shown
    assert "#] 100%" in shown


def test_pgtools_upgrade_keeps_the_old_build_until_nothing_can_be_using_it(channel, into, call, monkeypatch):
    old = install.install_toolset(17, into)
    channel.publish("17.10")
    assert install.install_toolset(17, into) == old
    assert "17.10 from conda-forge is installed and replaces 17.9" in call("pgtools", "upgrade").out
    assert install.install_toolset(17, into).version == (17, 10)
    assert compiled_prefix(old) == old.bin.parent

    monkeypatch.setattr(conda, "KEEP_SUPERSEDED_SECONDS", 0)
    assert conda.prune(into, "postgresql", [old.bin.parent]) == []
    (result,) = call("pgtools", "upgrade", "--json").objects
    assert (result["version"], result["previous"], result["changed"]) == ("17.10", "17.10", False)
    assert not old.bin.exists()
    assert [path.name for path in into.glob("conda-forge/packages/*/")] == ["postgresql-17.10-0"]


def test_pgtools_upgrade_never_installs_an_older_minor_release(channel, into, call):
    fetched = into / "17" / "bin"  # where earlier releases of pgbr put it
    fetched.mkdir(parents=True)
    for name in TOOLS:
        (fetched / name).write_text(program(name, "17.11"))
        (fetched / name).chmod(0o755)
    assert "17.11 is kept: conda-forge offers only 17.9" in call("pgtools", "upgrade").out
    assert channel.downloads == []
    channel.publish("17.11")
    call("pgtools", "upgrade")
    assert install.install_toolset(17, into).bin.is_relative_to(into / "conda-forge")


@pytest.fixture
def add_ons(channel, into, monkeypatch):
    """Publish both add-ons. As on conda-forge for 16, PostGIS needs an older minor release."""
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    channel.publish("17.10")
    channel.publish_files("pgvector", "0.8", {"share/extension/vector.control": ""})
    channel.publish_files(
        "postgis", "3.6", {"share/extension/postgis.control": ""}, depends=["postgresql 17.9"]
    )


def test_an_extension_is_downloaded_once_and_changes_no_other_programs(add_ons, channel, into, monkeypatch):
    usual = server_tools.ensure_server_tools(17, into)
    assert extensions.ensure_programs(17, ["plpgsql", "../unknown"], into).tools == usual
    assert len(channel.downloads) == 1

    with ThreadPoolExecutor(2) as pool:
        (found,) = set(pool.map(lambda _: extensions.ensure_programs(17, ["vector", "postgis"], into), "ab"))

    assert (found.tools.version, len(channel.downloads)) == ((17, 9), 4)
    assert {path.stem for path in found.tools.bin.parent.glob("share/extension/*")} == {"vector", "postgis"}
    assert not (usual.bin.parent / "share").exists()
    go_offline(monkeypatch)
    assert extensions.ensure_programs(17, ["vector"], into) == found
    assert extensions.ensure_programs(17, ["unknown"], into).tools == usual
    assert server_tools.find_server_tools(17, into) == usual
    assert [tools.bin for tools in install.installed_toolsets(into)] == [usual.bin]


def test_users_postgresql_installation_is_preferred_if_it_has_the_needed_extension(add_ons, into, tmp_path):
    own = tmp_path / "usr/lib/postgresql/17/bin"
    own.mkdir(parents=True)
    for name in server_tools.PROGRAMS:
        (own / name).write_text(program(name, "17.2"))
        (own / name).chmod(0o755)
    assert extensions.ensure_programs(17, ["vector"], into, [own]).tools.bin.is_relative_to(into)

    (control := tmp_path / "usr/share/postgresql/17/extension").mkdir(parents=True)
    (control / "vector.control").touch()
    assert extensions.ensure_programs(17, ["vector"], into, [own]).tools.bin == own


def test_after_a_failed_download_the_advised_command_provides_the_extensions(
    add_ons, into, call, monkeypatch
):
    usual, needed = server_tools.ensure_server_tools(17, into), ["vector", "postgis"]
    with monkeypatch.context() as patch:
        go_offline(patch)
        found = extensions.ensure_programs(17, needed, into)
        assert "postgresql-17-pgvector" in call("pgtools", "install", "17", "--extension", "pgvector").err
    assert found.tools == usual
    advice = found.advice("postgis")
    assert "postgis could not be installed from conda-forge" in advice
    assert "postgresql-17-postgis-3" in advice
    assert "conda-forge" not in found.advice("timescaledb")

    arguments = re.search(r"pgtools (install[\w -]+)", advice)[1].split()
    assert "pgvector, postgis" in call("pgtools", *arguments).out

    go_offline(monkeypatch)
    assert extensions.available_extensions(extensions.ensure_programs(17, needed, into).tools) == set(needed)
    assert call("pgtools", "list", "--json").objects[-1]["extensions"] == ["pgvector", "postgis"]
    refused = call("pgtools", "install", "15", "--extension", "postgis").err
    assert "only for PostgreSQL 16 to 19. Install the package postgresql-15-postgis-3" in refused


def test_builds_with_extensions_are_upgraded_pruned_and_moved(add_ons, channel, into, call, monkeypatch):
    old = extensions.ensure_programs(17, ["vector"], into).tools
    assert "17.10 with pgvector is up to date" in call("pgtools", "upgrade").out
    channel.publish_files("pgvector", "0.9", {"share/extension/vector.control": "new"})
    monkeypatch.setattr(conda, "KEEP_SUPERSEDED_SECONDS", 0)

    assert "17.10 with pgvector from conda-forge is installed" in call("pgtools", "upgrade").out

    assert not old.bin.exists()
    go_offline(monkeypatch)
    shutil.rmtree(channel.folder)
    moved = extensions.ensure_programs(17, ["vector"], into.rename(into.with_name("moved"))).tools
    assert (moved.bin.parent / "share/extension/vector.control").read_text() == "new"


def test_pgvector_for_14_loads_data_only_on_a_cpu_with_avx512(add_ons, channel, into, tmp_path, monkeypatch):
    channel.publish("14.23")
    monkeypatch.setattr(extensions.sys, "platform", "linux")
    monkeypatch.setattr(extensions.platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(extensions, "CPU_INFO", tmp_path / "cpuinfo")

    def provided(flags, **options):
        extensions.CPU_INFO.write_text(f"flags : {flags}")
        found = extensions.ensure_programs(14, ["vector"], into, **options)
        return extensions.available_extensions(found.tools)

    assert provided("avx avx2", only_dumps=True) == {"vector"}
    assert provided("avx avx2") == set()
    assert provided("avx avx2 avx512f avx512dq avx512vl") == {"vector"}
