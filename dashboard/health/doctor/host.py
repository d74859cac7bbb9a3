"""Doctor checks of this host: resource limits, disk space, PostgreSQL programs and their security fixes."""

from __future__ import annotations

import errno
import os
import resource
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from django.conf import settings
from django.db import connection

from dashboard.health.doctor.finding import failed, merge_findings, ok, warning
from jobs.catalog.disk_space import LOW_FREE_BYTES
from jobs.runtime import programs
from jobs.runtime.finding import Finding
from jobs.runtime.scratch import free_bytes
from pgbr.invocation import command
from pgbr.postgres.client.errors import NoClientTools
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.parent import die_with_parent_prefix
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.servers.server_tools import ClusterError
from pgbr.postgres.versions import SUPPORTED, Version, connected_version, format_version
from pgbr.util.text import format_bytes

ZONEINFO_PATH = Path("/usr/share/zoneinfo")
MIN_FREE_BYTES = 100 * 10**6
# By default a queue runs five jobs, each with a tool, its pipes, and connections to the server and the
# storage.
MIN_OPEN_FILES, MIN_PROCESSES = 256, 200
FILES_ADVICE = "Raise the limit: `ulimit -n`, `LimitNOFILE=` in systemd or `ulimits:` in Compose."
PROCESSES_ADVICE = "Raise the limit: `ulimit -u`, `TasksMax=` in systemd or `pids_limit:` in Compose."

FIXES_SUBJECT = "security fixes"
# The minor release of each major version on that date (postgresql.org/support/security; docs/security.md).
# Update both after each PostgreSQL minor release, because `make audit` checks only Python packages.
FIXES_DATE = "2026-11-12"
FIXED_IN = {14: 25, 15: 20, 16: 16, 17: 12, 18: 7, 19: 0}
SECURITY_UPDATE_ADVICE = (
    f"Run `{command('pgtools upgrade')}`. If conda-forge does not have the fixes yet, install PostgreSQL's "
    "current system packages. pgbr uses the newest minor release it finds, the embedded server from its next "
    "start. Until then, do not give pgbr a dump or database from someone you do not trust."
)


def find_toolsets() -> list[Toolset]:
    return binaries.discover_toolsets([Path(path) for path in settings.PGBR_PG_BIN], settings.PGTOOLS_FOLDER)


def check_machine(tools: Sequence[Toolset]) -> Iterator[Finding]:
    yield ok("python", f"Python {'.'.join(map(str, sys.version_info[:3]))}")
    yield check_time_zones()
    yield check_parent_death_signal()
    yield check_limits()
    yield from check_client_tools(tools)
    yield check_server_programs(tools)
    yield from check_directory("scratch folder", settings.SCRATCH_FOLDER)
    if not settings.DISABLE_LOCAL_STORAGE:
        yield from check_directory("backup folder", settings.BACKUP_FOLDER)
    if settings.EMBEDDED_DATABASE:
        yield from check_embedded_space(settings.PGBR_HOME / "embedded")


def check_time_zones() -> Finding:
    if (ZONEINFO_PATH / "UTC").exists():
        return ok("time zones", str(ZONEINFO_PATH))
    advice = "Install the tzdata package. Schedules and the embedded PostgreSQL need it."
    return failed("time zones", f"{ZONEINFO_PATH} is missing.", advice)


def check_parent_death_signal() -> Finding:
    if sys.platform != "linux":
        return ok("end of tools", "The next worker stops the child processes of a killed worker.")
    if found := die_with_parent_prefix("KILL"):
        return ok("end of tools", f"{found[0]} stops the child processes of a killed worker.")
    message = (
        "setpriv is missing or is the BusyBox version, so pg_dump keeps running if its worker is killed."
    )
    return warning("end of tools", message, "Install util-linux.")


def check_limits() -> Finding:
    """Check this process's resource limits, which a worker started the same way also has."""
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    processes = resource.getrlimit(resource.RLIMIT_NPROC)[0]
    found = []
    if 0 <= files < MIN_OPEN_FILES:
        message = f"The open file limit is {files}. Jobs and the web server fail when they reach it."
        found.append(warning("limits", message, FILES_ADVICE))
    if 0 <= processes < MIN_PROCESSES:
        message = f"This user is limited to {processes} processes and threads, which may be too few for jobs."
        found.append(warning("limits", message, PROCESSES_ADVICE))
    summary = f"{_format_limit(files)} open files, {_format_limit(processes)} processes"
    return merge_findings("limits", found, summary)


def _format_limit(number: int) -> str:
    return str(number) if number >= 0 else "unlimited"


def check_client_tools(tools: Sequence[Toolset]) -> Iterator[Finding]:
    """Report each installed set of PostgreSQL client tools, and PGBR_PG_BIN directories without one."""
    for toolset in tools:
        codecs = ", ".join(sorted(toolset.compressors))
        yield ok("client tools", f"PostgreSQL {toolset.label} in {toolset.bin} ({codecs})")
    for directory_name in settings.PGBR_PG_BIN:
        try:
            binaries.probe_toolset(Path(directory_name))
        except NoClientTools as error:
            yield failed("client tools", str(error), f"Correct PGBR_PG_BIN, which includes {directory_name}.")
    if not tools:
        advice = f"Run `{command('pgtools install MAJOR')}`, or install postgresql-client."
        message = (
            "pg_dump, pg_restore and psql were not found. The first job downloads them from conda-forge."
        )
        yield warning("client tools", message, advice)


def check_server_programs(tools: Sequence[Toolset]) -> Finding:
    """Warn if this host has no PostgreSQL server, or only the client tools of a major version."""
    installed = dict(_server_versions())
    missing = sorted({one.major for one in tools if one.major in SUPPORTED} - installed.keys())
    if installed and not missing:
        majors = ", ".join(map(str, installed))
        return ok("server programs", f"PostgreSQL {majors}. Drills and recoveries download other versions.")
    versions = f" {', '.join(map(str, missing))}" if missing else ""
    message = (
        f"The server programs of PostgreSQL{versions} are not installed. Drills and point-in-time recoveries "
        "download them from conda-forge, and fail without network access."
    )
    advice = (
        f"Run `{command('pgtools install MAJOR')}`, install the package postgresql-MAJOR, or use the full "
        "container image."
    )
    return warning("server programs", message, advice)


def check_directory(subject: str, path: Path) -> Iterator[Finding]:
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=path) as file:
            file.write(b"pgbr")
            file.flush()
        free = free_bytes(path)
    except OSError as error:
        yield failed(subject, f"{path} cannot be written: {error.strerror or error}.", _advice(error))
        return
    yield check_free_space(subject, str(path), free, "backups fail when the disk is full")


def check_embedded_space(path: Path) -> Iterator[Finding]:
    """Check the free space of the embedded server, which stops all of pgbr when its disk is full."""
    with suppress(OSError):  # It may not exist yet. The database check reports other errors.
        free = free_bytes(path)
        yield check_free_space("embedded data", str(path), free, "the metadata database stops on a full disk")


def check_free_space(subject: str, where: str, free: int, consequence: str) -> Finding:
    """Return a passed, warning or failed finding, depending on the free disk space in bytes.

    `consequence` is a clause that says what happens when the disk is full.
    """
    message = f"{where}, {format_bytes(free)} free"
    if free < MIN_FREE_BYTES:
        return failed(subject, message, f"Free disk space now: {consequence}.")
    if free < LOW_FREE_BYTES:
        return warning(subject, message, f"Free disk space soon: {consequence}.")
    return ok(subject, message)


def _advice(error: OSError) -> str:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "Free disk space on that file system."
    if error.errno == errno.EROFS:
        return "Its file system is mounted read-only. Check `dmesg` for the cause, and remount it read-write."
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return FILES_ADVICE
    user = "root" if os.geteuid() == 0 else f"uid {os.geteuid()}"
    return f"Make it writable for {user}, or set PGBR_HOME."


def check_security_fixes(tools: Sequence[Toolset]) -> Iterator[Finding]:
    """Check that the PostgreSQL client tools and servers that pgbr runs have the known security fixes.

    Yield one finding for all of them. Programs superseded by a newer release are ignored.
    """
    servers = list(_server_versions())
    old = _outdated_programs(tools, servers)
    if old:
        message = f"These programs lack the PostgreSQL fixes of {FIXES_DATE}: {'; '.join(old)}."
        yield warning(FIXES_SUBJECT, message, SECURITY_UPDATE_ADVICE)
        return
    message = f"The installed programs include the PostgreSQL fixes of {FIXES_DATE}."
    installed = {major for major, _minor in servers}
    missing = [str(major) for major in SUPPORTED if major not in installed]
    if missing:
        message += f" Drills for {', '.join(missing)} would download a server that may lack them."
    yield ok(FIXES_SUBJECT, message)


def _outdated_programs(tools: Sequence[Toolset], servers: list[Version]) -> list[str]:
    """Describe each group of programs in use that has versions without the fixes."""
    majors = sorted({one.major for one in tools})
    used = {
        "client tools": [binaries.choose_toolset(major, tools).version for major in majors],
        "servers for drills": servers,
    }
    if settings.EMBEDDED_DATABASE:
        used["the embedded server"] = [_running_version()]
    old: list[str] = []
    for label, versions in used.items():
        outdated = _format_outdated(versions)
        if outdated:
            old.append(f"{label} {outdated}")
    return old


def _running_version() -> Version:
    connection.ensure_connection()
    return connected_version(connection.connection.info)


def _server_versions() -> Iterator[Version]:
    for major in SUPPORTED:
        with suppress(ClusterError):
            if version := programs.find_server_programs(major).version:
                yield version


def _format_outdated(versions: Sequence[Version]) -> str:
    return ", ".join(
        f"{format_version((major, minor))} (fixed in {major}.{FIXED_IN[major]})"
        for major, minor in versions
        if major in FIXED_IN and minor < FIXED_IN[major]
    )
