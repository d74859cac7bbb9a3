"""Probing of a directory of PostgreSQL client tools for their version and compression support."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.servers import conda
from pgbr.postgres.versions import Version, format_version, parse_version

TOOLS = ("pg_dump", "pg_dumpall", "pg_restore", "psql")
PROBE_SECONDS = 20

_probe_cache: dict[tuple[str, int], Toolset] = {}


@dataclass(frozen=True)
class Toolset:
    """A directory with the client tools of one PostgreSQL version.

    `library_path` is set if the tools need it to find their own libpq. `compressors` lists the methods that
    their pg_dump accepts for --compress.
    """

    major: int
    version: Version
    bin: Path
    library_path: Path | None
    compressors: frozenset[str]

    def tool(self, name: str) -> Path:
        """Return the path of a tool, such as "pg_dump"."""
        return self.bin / name

    def environment(self) -> dict[str, str]:
        """Return the extra environment variables that these tools need to load their libraries."""
        return _library_environment(self.library_path)

    @property
    def label(self) -> str:
        return format_version(self.version)


def probe_toolset(directory: Path) -> Toolset:
    """Return the toolset in `directory`, or raise `NoClientTools` with the reason why it is unusable.

    The result is cached per process until the pg_dump file changes.
    """
    for name in TOOLS:
        _check_tool(directory / name)
    pg_dump = directory / "pg_dump"
    key = (str(pg_dump), pg_dump.stat().st_mtime_ns)
    if key not in _probe_cache:
        _probe_cache[key] = _probe_uncached(directory)
    return _probe_cache[key]


def _check_tool(path: Path) -> None:
    if not os.access(path, os.X_OK):
        raise NoClientTools(f"{path} is missing or not executable.")
    if path.is_symlink() and path.resolve().name == "pg_wrapper":
        # Debian's wrapper picks a version based on HOME and the local clusters, not on the server.
        raise NoClientTools(f"{path} is Debian's wrapper script. Use /usr/lib/postgresql/*/bin instead.")


def _probe_uncached(directory: Path) -> Toolset:
    library_path = _bundled_library_path(directory)
    pg_dump = directory / "pg_dump"
    result = _run([str(pg_dump), "--version"], library_path)
    match = re.search(r"^pg_dump \([^)]*\) (.*)", result.stdout)
    version = parse_version(match[1]) if match else None
    if result.returncode != 0 or version is None:
        reason = (result.stderr or result.stdout).strip().splitlines()
        raise NoClientTools(f"{pg_dump} cannot be run: {reason[-1] if reason else 'no output'}")
    return Toolset(
        version[0], version, directory, library_path, _compressors(pg_dump, version[0], library_path)
    )


def _compressors(pg_dump: Path, major: int, library_path: Path | None) -> frozenset[str]:
    """Return the compression methods that pg_dump was built with.

    pg_dump rejects an out-of-range level before it connects. A build with the method complains about the
    level, and one without it complains about the method. Versions before 16 support only gzip and are not
    probed, because version 14 ignores values that it cannot parse.
    """
    if major < 16:
        return frozenset({"none", "gzip"})
    codecs = {"none"}
    for codec in ("gzip", "lz4", "zstd"):
        command = [str(pg_dump), f"--compress={codec}:99", "--format=custom", "--host=/nonexistent", "-w"]
        if "expects a compression level" in _run(command, library_path).stderr:
            codecs.add(codec)
    return frozenset(codecs)


def _run(command: list[str], library_path: Path | None) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.defpath, "LC_ALL": "C", **_library_environment(library_path)}
    try:
        return subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=PROBE_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NoClientTools(f"{command[0]} cannot be run: {error}") from error


def _bundled_library_path(directory: Path) -> Path | None:
    if conda.is_build(directory.parent):
        return None
    lib = directory.parent / "lib"
    return lib if any(lib.glob("libpq.so*")) or any(lib.glob("libpq.*dylib")) else None


def _library_environment(library_path: Path | None) -> dict[str, str]:
    if library_path is None:
        return {}
    name = "DYLD_LIBRARY_PATH" if sys.platform == "darwin" else "LD_LIBRARY_PATH"
    return {name: str(library_path)}
