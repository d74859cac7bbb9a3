"""Finding, installing and running the PostgreSQL server programs."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from pathlib import Path

from pgbr.invocation import command
from pgbr.postgres.servers import conda
from pgbr.postgres.servers.os_user import Account, LocalServerError, can_access
from pgbr.postgres.versions import (
    DOWNLOADS,
    OLDEST_MAJOR,
    UNCONFIRMED_DOWNLOADS,
    Version,
    format_version,
    parse_version,
)

PACKAGE = "postgresql"
INSTALLABLE = DOWNLOADS[PACKAGE]
PROGRAMS = ("initdb", "pg_ctl", "postgres")
RUN_SECONDS = 300
SYSTEM_GLOBS = (
    "usr/lib/postgresql/*/bin",
    "usr/pgsql-*/bin",
    "usr/libexec/postgresql*",
    "opt/homebrew/opt/postgresql@*/bin",
    "usr/local/opt/postgresql@*/bin",
    "usr/local/pgsql/bin",
    "Applications/Postgres.app/Contents/Versions/*/bin",
)


class ClusterError(LocalServerError):
    """A server managed by pgbr cannot be initialized, started or stopped."""


@dataclass(frozen=True)
class ServerTools:
    """A directory with initdb, pg_ctl and postgres, and those of any extra libraries and locales."""

    bin: Path
    library_path: Path | None = None
    locale_path: Path | None = None

    @cached_property
    def version(self) -> Version | None:
        """Return PostgreSQL's version, or None if the programs are missing or fail."""
        if not all(os.access(self.bin / program, os.X_OK) for program in PROGRAMS):
            return None
        try:
            output = self.run("postgres", "--version", account=None, timeout=20).stdout
        except ClusterError:
            return None
        return parse_version(output.partition("(PostgreSQL) ")[2])

    def run(
        self,
        program: str,
        *arguments: str,
        account: Account | None,
        stdin: str = "",
        timeout: float = RUN_SECONDS,
        environment: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a program as the account, with a clean environment and no inherited file descriptors.

        Return the completed process regardless of its exit status. Raise ClusterError if the program cannot
        be started or times out.
        """
        uid, gid, groups = (account.uid, account.gid, [account.gid]) if account else (None, None, None)
        try:
            return subprocess.run(
                [str(self.bin / program), *arguments],
                user=uid,
                group=gid,
                extra_groups=groups,
                env=environment or self.environment(),
                cwd="/",
                umask=0o077,
                input=stdin,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=timeout,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            as_account = f" as {account.name}" if account else ""
            raise ClusterError(f"{self.bin / program} could not be run{as_account}: {error}") from error

    def environment(self) -> dict[str, str]:
        """Return the environment variables for the server programs. Only PATH is inherited."""
        environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}
        if self.library_path is not None:
            environment["LD_LIBRARY_PATH"] = str(self.library_path)
        if self.locale_path is not None:
            environment["LOCPATH"] = str(self.locale_path)
        icu = self.bin.parent / "share" / "icu"
        if icu.is_dir():  # musl builds of ICU read their data from files.
            environment["ICU_DATA"] = str(icu)
        return environment


def error_output(result: subprocess.CompletedProcess[str]) -> str:
    """Return the end of a program's error output as a single line."""
    return " ".join((result.stderr.strip() or result.stdout.strip()).split())[-1000:]


def find_server_tools(major: int | None, installed: Path, also: Iterable[Path] = ()) -> ServerTools:
    """Find the newest PostgreSQL server programs of a major version (None: any) on this machine.

    For equal releases, prefer the directories in `also`, then system packages, then the builds below
    `installed`. Downloads nothing. Raises `ClusterError`.
    """
    found = [(tools.version, tools) for tools in candidates(major, installed, also)]
    known = [(version, tools) for version, tools in found if version and version[0] >= OLDEST_MAJOR]
    matching = [pair for pair in known if major in (None, pair[0][0])]
    if not matching:
        raise ClusterError(
            f"No server programs of PostgreSQL {major or f'{OLDEST_MAJOR} or newer'} were found."
        )
    newest = max(matching, key=lambda pair: pair[0])[1]
    if newest.library_path is not None:
        _check_time_zones()
    return newest


def ensure_server_tools(major: int, installed: Path, also: Iterable[Path] = ()) -> ServerTools:
    """Return server programs of a major version, installing conda-forge's build if there are none.

    Raises `ClusterError`, which names the system package to install.
    """
    with suppress(ClusterError):
        return find_server_tools(major, installed, also)
    try:
        return _install(major, installed)
    except conda.InstallError as error:
        raise ClusterError(install_failure(major, error)) from error


def _install(major: int, installed: Path) -> ServerTools:
    if major not in INSTALLABLE:
        raise conda.InstallError(f"pgbr installs only versions {INSTALLABLE[0]} to {INSTALLABLE[-1]}")
    tools = ServerTools(conda.ensure(installed, PACKAGE, major).bin)
    if tools.version is None:
        raise conda.InstallError(f"the programs in {tools.bin} do not run; delete {tools.bin.parent}")
    return tools


def install_failure(major: int, reason: Exception) -> str:
    """Return the message for a failed installation, with the system packages to install instead."""
    cause = str(reason).rstrip(".")
    advice = (
        f"Install the system package instead: postgresql-{major} (Debian, Ubuntu), postgresql{major}-server "
        f"(Fedora, RHEL), postgresql{major} (Alpine) or postgresql@{major} (Homebrew). If it is in an "
        "unusual directory, add that to PGBR_PG_BIN."
    )
    if major in UNCONFIRMED_DOWNLOADS and "no candidates" in cause.lower():
        return f"{conda.CHANNEL} has no PostgreSQL {major} yet. {advice}"
    if major in INSTALLABLE:
        advice += f" To retry the download, run `{command(f'pgtools install {major}')}`."
    return f"PostgreSQL {major} could not be installed from {conda.CHANNEL}: {cause}. {advice}"


def download_advice(major: int) -> str:
    """Return the advice for a version whose download is not known to exist."""
    install = command(f"pgtools install {major}")
    return (
        f"Install the system package postgresql-{major} or its equivalent on each worker, or add the "
        f"directory of its programs to PGBR_PG_BIN. `{install}` works once {conda.CHANNEL} has that version."
    )


def installed_directories(installed: Path, major: int | None = None) -> list[Path]:
    """Return the bin directories of the PostgreSQL builds that pgbr has downloaded.

    conda-forge's builds come first, then those that earlier pgbr releases fetched.
    """
    builds = [build.bin for build in conda.builds(installed, PACKAGE) if major in (None, build.version[0])]
    return [*builds, *sorted(installed.glob(f"{major or '*'}/bin"))]


def ensure_readable(tools: ServerTools, account: Account | None, into: Path) -> ServerTools:
    """Return server programs that the account can read: the originals, or a copy under `into`.

    The copy is cached, named after its version and origin, and created atomically.
    """
    if account is None or can_access(account, tools.bin / "postgres"):
        return tools
    tree = tools.bin.resolve().parent
    version = format_version(tools.version) if tools.version else ""
    copy = into / f"postgresql-{version}-{sha256(os.fsencode(tree)).hexdigest()[:8]}"
    if not copy.exists():
        _copy_tree(tree, copy)
    library_path = copy / "lib" if tools.library_path is not None else None
    return ServerTools(copy / tools.bin.resolve().name, library_path)


def _copy_tree(tree: Path, copy: Path) -> None:
    copy.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    copy.parent.chmod(0o755)
    staging = Path(tempfile.mkdtemp(prefix=f".{copy.name}-", dir=copy.parent))
    try:
        shutil.copytree(tree, staging / "tree", symlinks=True, ignore=shutil.ignore_patterns("include"))
        for path in [staging / "tree", *(staging / "tree").rglob("*")]:
            if not path.is_symlink():
                path.chmod(path.stat().st_mode | (0o555 if path.is_dir() else 0o444))
        (staging / "tree").rename(copy)
    except OSError as error:
        if not copy.exists():  # If it exists, another process created it first.
            raise ClusterError(f"The server's programs could not be copied to {copy}: {error}") from error
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def candidates(major: int | None, installed: Path, also: Iterable[Path]) -> Iterator[ServerTools]:
    """Yield the directories that may have server programs, in order of preference. Some may have none."""
    yield from map(ServerTools, also)
    for pattern in SYSTEM_GLOBS:
        yield from (ServerTools(directory) for directory in sorted(Path("/").glob(pattern)))
    on_path = shutil.which("pg_ctl")
    if on_path is not None:
        yield ServerTools(Path(on_path).resolve().parent)
    for directory in installed_directories(installed, major):
        yield ServerTools(directory, None if conda.is_build(directory.parent) else directory.parent / "lib")


def _check_time_zones() -> None:
    """Require system time zone data, which the builds fetched by earlier pgbr releases depend on.

    Django cannot work without the UTC zone.
    """
    if not Path("/usr/share/zoneinfo/UTC").exists():
        raise ClusterError(
            "The embedded PostgreSQL reads time zones from /usr/share/zoneinfo, which is missing: install "
            "the package tzdata (`apt-get install tzdata`, `apk add tzdata`)."
        )
