"""Server programs that have the extensions of a database.

pgvector and PostGIS come from conda-forge, in separate builds. Only temporary servers run those builds,
so installing one changes neither the client tools nor the programs of a running server.
"""

from __future__ import annotations

import platform
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path

from pgbr.invocation import command
from pgbr.postgres.servers import conda
from pgbr.postgres.servers.server_tools import (
    PACKAGE,
    ClusterError,
    ServerTools,
    candidates,
    ensure_server_tools,
)
from pgbr.postgres.versions import DOWNLOADS

ADD_ONS = {name: majors for name, majors in DOWNLOADS.items() if name != PACKAGE}
# The names of all builds with add-ons.
BUILDS = tuple(
    "+".join([PACKAGE, *names]) for count in range(len(ADD_ONS)) for names in combinations(ADD_ONS, count + 1)
)
# The extensions that are packaged under another name.
PROJECTS = {
    "vector": "pgvector",
    "postgis_raster": "postgis",
    "postgis_sfcgal": "postgis",
    "postgis_tiger_geocoder": "postgis",
    "postgis_topology": "postgis",
    "address_standardizer": "postgis",
    "address_standardizer_data_us": "postgis",
    "plpython3u": "plpython3",
    "plperlu": "plperl",
    "pltclu": "pltcl",
}
DEBIAN_PACKAGES = {
    "pgvector": "postgresql-{}-pgvector",
    "postgis": "postgresql-{}-postgis-3",
    "pg_cron": "postgresql-{}-cron",
    "pg_partman": "postgresql-{}-partman",
    "pg_repack": "postgresql-{}-repack",
    "pgaudit": "postgresql-{}-pgaudit",
    "pglogical": "postgresql-{}-pglogical",
    "pgrouting": "postgresql-{}-pgrouting",
    "hll": "postgresql-{}-hll",
    "hypopg": "postgresql-{}-hypopg",
    "rum": "postgresql-{}-rum",
    "plperl": "postgresql-plperl-{}",
    "plpython3": "postgresql-plpython3-{}",
    "pltcl": "postgresql-pltcl-{}",
}
# Where the control files are, relative to the programs, if there is no pg_config to ask.
CONTROL_DIRECTORIES = (
    "../share/extension",
    "../share/p*sql*/extension",
    "../../share/postgresql{}/extension",
    "../../../../share/postgresql/{}/extension",
)
CPU_INFO = Path("/proc/cpuinfo")


@dataclass(frozen=True)
class Programs:
    """The server programs chosen for a database, with the add-ons whose download failed and the reason.

    `options` are arguments for the program postgres that the database's extensions need.
    """

    tools: ServerTools
    major: int
    not_downloaded: tuple[str, ...] = ()
    download_error: str = ""
    options: tuple[str, ...] = ()

    def advice(self, extension: str) -> str:
        """Return the sentences that say how to give a worker's temporary servers an extension."""
        project = PROJECTS.get(extension, extension)
        advice = package_advice(project, self.major)
        if project not in self.not_downloaded:
            return advice
        options = "".join(f" --extension {name}" for name in self.not_downloaded)
        retry = command(f"pgtools install {self.major}{options}")
        failure = f"{project} could not be installed from {conda.CHANNEL}: {self.download_error}."
        return f"{failure} {advice} To retry the download, run `{retry}`."


def package_advice(project: str, major: int) -> str:
    """Return the sentences that name the system package of an extension's project."""
    if package := DEBIAN_PACKAGES.get(project):
        what = f"the package {package.format(major)} (Debian, Ubuntu) or its equivalent"
    else:
        what = f"the system packages of PostgreSQL {major} and of the extension {project}"
    return f"Install {what} on the worker. If PostgreSQL is in an unusual directory, add that to PGBR_PG_BIN."


def ensure_programs(
    major: int,
    extensions: Collection[str],
    installed: Path,
    also: Collection[Path] = (),
    *,
    only_dumps: bool = False,
) -> Programs:
    """Return the server programs of a major version that have the most of `extensions`.

    conda-forge's add-ons are downloaded only if the programs on this host lack them, and a failed download
    is not an error. `only_dumps` says that the server will load no data and build no index. Raises
    `ClusterError` if there are no programs of this version at all.
    """
    needed = set(extensions) - {"plpgsql"}
    best = ensure_server_tools(major, installed, also)
    if not needed or needed <= available_extensions(best):
        return Programs(best, major)

    def coverage(tools: ServerTools) -> int:
        return len(needed & available_extensions(tools))

    others = [tools for tools in candidates(major, installed, also) if _has_major(tools, major)]
    others.sort(key=lambda tools: tools.version or (), reverse=True)
    if not only_dumps and _add_ons_crash(major):
        return Programs(max([best, *others], key=coverage), major)
    ours = (ServerTools(build.bin) for build in add_on_builds(installed, major))
    # max() returns the first of equals, so a build with add-ons is chosen only if it has more.
    best = max([best, *others, *(tools for tools in ours if _has_major(tools, major))], key=coverage)
    if not _add_ons(needed - available_extensions(best), major):
        return Programs(best, major)
    add_ons = _add_ons(needed, major)
    try:
        downloaded = ServerTools(install_add_ons(major, add_ons, installed).bin)
    except conda.InstallError as error:
        return Programs(best, major, add_ons, str(error))
    return Programs(max(best, downloaded, key=coverage), major)


def install_add_ons(major: int, add_ons: Collection[str], installed: Path) -> conda.Build:
    """Return the build with these keys of `ADD_ONS`, downloading it if necessary. Raises `InstallError`."""
    for name in add_ons:
        if major not in (majors := ADD_ONS[name]):
            raise conda.InstallError(f"pgbr installs {name} only for PostgreSQL {majors[0]} to {majors[-1]}")
    build = conda.ensure(
        installed, "+".join([PACKAGE, *(name for name in ADD_ONS if name in add_ons)]), major
    )
    if ServerTools(build.bin).version is None:
        raise conda.InstallError(f"the programs in {build.bin} do not run; delete {build.prefix}")
    return build


def add_on_builds(installed: Path, *series: int) -> list[conda.Build]:
    """Return the installed builds with add-ons, newest first. `series` is the start of the version."""
    found = [build for name in BUILDS for build in conda.builds(installed, name, *series)]
    return sorted(found, key=lambda build: (build.version, build.installed_at), reverse=True)


def add_ons_of(build: conda.Build) -> list[str]:
    """Return the keys of `ADD_ONS` that a build contains."""
    return build.package.split("+")[1:]


def available_extensions(tools: ServerTools) -> set[str]:
    """Return the names of the extensions that are installed for these programs."""
    try:
        share = tools.run("pg_config", "--sharedir", account=None, timeout=20).stdout.strip()
    except ClusterError:
        share = ""
    files = list(Path(share).glob("extension/*.control")) if share else []
    if not files:
        major = tools.version[0] if tools.version else 0
        patterns = (f"{directory.format(major)}/*.control" for directory in CONTROL_DIRECTORIES)
        files = [file for pattern in patterns for file in tools.bin.glob(pattern)]
    return {file.stem for file in files}


def _add_ons_crash(major: int) -> bool:
    """Return whether the add-ons for a major version need instructions that this CPU lacks.

    conda-forge's pgvector for 14 was compiled for AVX-512, which it uses to parse and index vectors, but not
    to print them.
    """
    if major != 14 or sys.platform != "linux" or platform.machine() != "x86_64":
        return False
    with suppress(OSError):
        return not {"avx512dq", "avx512vl"} <= set(CPU_INFO.read_text(encoding="utf-8").split())
    return True


def _has_major(tools: ServerTools, major: int) -> bool:
    return tools.version is not None and tools.version[0] == major


def _add_ons(extensions: Iterable[str], major: int) -> tuple[str, ...]:
    projects = {PROJECTS.get(name, name) for name in extensions}
    return tuple(name for name, majors in ADD_ONS.items() if name in projects and major in majors)
