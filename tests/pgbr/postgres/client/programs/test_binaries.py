from __future__ import annotations

import sys
from pathlib import Path

import pytest

from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.toolset import TOOLS, Toolset
from tests import servers
from tests.pgbr.postgres.conftest import toolset


def fake(major: int, minor: int, name: str = "") -> Toolset:
    return Toolset(major, (major, minor), Path(f"/{name or major}/bin"), None, frozenset({"none", "gzip"}))


HAVE = [fake(15, 3), fake(17, 1, "old"), fake(17, 9, "new"), fake(17, 9, "same"), fake(18, 0)]


@pytest.mark.parametrize(
    ("server", "path"), [(15, "/15/bin"), (17, "/new/bin"), (16, "/new/bin"), (18, "/18/bin"), (9, "/15/bin")]
)
def test_client_tools_of_the_servers_major_version_are_chosen_or_else_the_next_newer(
    server: int, path: str
) -> None:
    assert str(binaries.choose_toolset(server, HAVE).bin) == path


def test_older_tools_are_never_chosen_and_the_error_says_what_to_install() -> None:
    with pytest.raises(NoClientTools, match=r"PostgreSQL 19,.*found: 15, 17, 18\..*postgresql-19"):
        binaries.choose_toolset(19, HAVE)
    with pytest.raises(NoClientTools, match="found: none"):
        binaries.choose_toolset(17, [])


@pytest.mark.parametrize("major", servers.MAJORS)
def test_installed_client_tools_report_their_version_and_compression_methods(major: int) -> None:
    found = toolset(major)
    assert (found.major, found.version[0]) == (major, major)
    assert found.compressors == ({"none", "gzip"} if major < 17 else {"none", "gzip", "lz4", "zstd"})
    assert not found.environment()  # conda-forge's programs find their own libraries
    assert all(found.tool(name).is_file() for name in TOOLS)


def script(folder: Path, name: str, text: str) -> None:
    (folder / name).write_text(f"#!/bin/sh\n{text}\n")
    (folder / name).chmod(0o755)


def test_pg_dump_built_without_zstd_is_detected(tmp_path: Path) -> None:
    for name in TOOLS:
        script(tmp_path, name, "exit 1")
    answer = (
        'case "$1" in\n'
        '--version) echo "pg_dump (PostgreSQL) 17.3 (Debian 17.3-1)";;\n'
        '--compress=zstd*) echo "this build does not support compression with zstd" >&2; exit 1;;\n'
        '*) echo "expects a compression level between 1 and 9" >&2; exit 1;; esac'
    )
    script(tmp_path, "pg_dump", answer)
    found = binaries.probe_toolset(tmp_path)
    assert found.version == (17, 3)
    assert found.compressors == {"none", "gzip", "lz4"}


def test_client_tools_downloaded_by_an_earlier_release_are_used_with_their_libraries(tmp_path: Path) -> None:
    tree = tmp_path / "16"
    (tree / "bin").mkdir(parents=True)
    (tree / "lib").mkdir()
    (tree / "lib" / "libpq.so.5").touch()
    for name in TOOLS:
        script(tree / "bin", name, "echo 'pg_dump (PostgreSQL) 16.15'")
    found = binaries.install_toolset(16, tmp_path)
    assert found.bin == tree / "bin"
    assert list(found.environment().values()) == [str(tree / "lib")]


def test_directory_without_working_client_tools_is_skipped_and_probing_says_why(tmp_path: Path) -> None:
    with pytest.raises(NoClientTools, match="pg_dump is missing or not executable"):
        binaries.probe_toolset(tmp_path)
    for name in TOOLS:
        script(tmp_path, name, "echo 'libpq.so.5: cannot open shared object file' >&2; exit 127")
    with pytest.raises(NoClientTools, match="cannot open shared object file"):
        binaries.probe_toolset(tmp_path)
    assert tmp_path not in {found.bin for found in binaries.discover_toolsets([tmp_path])}


def test_debians_pg_wrapper_is_not_accepted_as_a_client_tool(tmp_path: Path) -> None:
    script(tmp_path, "pg_wrapper", "echo 'pg_dump (PostgreSQL) 99.0'")
    for name in TOOLS:
        (tmp_path / name).symlink_to(tmp_path / "pg_wrapper")
    with pytest.raises(NoClientTools, match="Debian's wrapper"):
        binaries.probe_toolset(tmp_path)


def test_client_tools_are_found_in_configured_directories_path_and_downloads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extra, on_path, installed = toolset(14).bin, toolset(16).bin, tmp_path / "installed"
    (installed / "18").mkdir(parents=True)
    (installed / "18" / "bin").symlink_to(toolset(18).bin)
    monkeypatch.setenv("PATH", f"relative:{on_path}")
    found = [tools.bin for tools in binaries.discover_toolsets([extra, extra], installed)]
    assert found[0] == extra
    assert on_path in found
    assert installed / "18" / "bin" in found
    assert found.count(extra) == 1


def test_version_of_pg_dump_is_probed_again_after_the_binary_is_replaced(tmp_path: Path) -> None:
    for name in TOOLS:
        script(tmp_path, name, "echo 'pg_dump (PostgreSQL) 15.1'")
    assert binaries.probe_toolset(tmp_path).version == (15, 1)
    (tmp_path / "pg_dump").unlink()
    script(tmp_path, "pg_dump", "echo 'pg_dump (PostgreSQL) 15.2'")
    assert binaries.probe_toolset(tmp_path).version == (15, 2)


def test_installing_client_tools_again_downloads_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = toolset(17)
    monkeypatch.setattr(sys, "executable", "/bin/false")
    assert binaries.install_toolset(17, servers.cache()) == installed
