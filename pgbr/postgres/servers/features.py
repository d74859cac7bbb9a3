"""The optional build features of PostgreSQL's server programs, and the choice of programs that have them."""

from __future__ import annotations

import mmap
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pgbr.postgres.servers.server_tools import INSTALLABLE, ClusterError, ServerTools, candidates
from pgbr.postgres.versions import UNCONFIRMED_DOWNLOADS

# The program postgres refers to each of these functions only if it was built with that library. pg_config
# may be missing, and does not show the options of a Meson build.
SYMBOLS = {"lz4": b"LZ4_decompress_safe", "zstd": b"ZSTD_decompress", "ICU": b"ucol_open"}
FIRST_COMPLETE_DOWNLOAD = 17  # conda-forge builds older versions without any of them.


@dataclass(frozen=True)
class Build:
    """Working server programs. `features` are keys of `SYMBOLS`."""

    tools: ServerTools
    version: tuple[int, int]
    features: frozenset[str]


_probed: dict[tuple[ServerTools, int], Build] = {}


def find_builds(installed: Path, also: Iterable[Path] = ()) -> list[Build]:
    """Return the server programs on this machine, in the order of `candidates`. Downloads nothing."""
    return [build for tools in candidates(None, installed, also) if (build := _probe(tools))]


def most_capable(builds: Iterable[Build], major: int, libraries: Collection[str] = ()) -> Build | None:
    """Return the build of a major version with the most of `libraries`, then features, then the newest."""

    def rank(build: Build) -> tuple[int, int, tuple[int, int]]:
        return count_libraries(build.tools, libraries), len(build.features), build.version

    return max((build for build in builds if build.version[0] == major), key=rank, default=None)


def features_by_major(builds: Collection[Build]) -> dict[str, list[str]]:
    """Return the features of each version's most capable build, or else of the one that pgbr downloads.

    A version is left out if it has neither a build nor a download that is known to exist.
    """
    found = {}
    downloads = set(INSTALLABLE) - set(UNCONFIRMED_DOWNLOADS)
    for major in sorted({*downloads, *(build.version[0] for build in builds)}):
        downloaded = SYMBOLS if major >= FIRST_COMPLETE_DOWNLOAD else {}
        build = most_capable(builds, major)
        found[str(major)] = sorted(build.features if build else downloaded)
    return found


def _probe(tools: ServerTools) -> Build | None:
    """Return the build in a directory, if it works. The result is cached until the program changes."""
    with suppress(OSError, ValueError), (tools.bin / "postgres").open("rb") as file:
        key = tools, (tools.bin / "postgres").stat().st_mtime_ns
        if key not in _probed and tools.version is not None:
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as program:
                features = frozenset(name for name, symbol in SYMBOLS.items() if program.find(symbol) >= 0)
            _probed[key] = Build(tools, tools.version, features)
        return _probed.get(key)
    return None


def count_libraries(tools: ServerTools, libraries: Collection[str]) -> int:
    """Return how many of these preloaded libraries the programs have."""
    if not libraries:
        return 0
    try:
        directory = tools.run("pg_config", "--pkglibdir", account=None, timeout=20).stdout.strip()
    except ClusterError:
        return 0
    present = {file.stem for file in Path(directory).glob("*.*")} if directory else set()
    return sum(Path(name).stem in present for name in libraries)
