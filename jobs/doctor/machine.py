"""Doctor checks of the host: Python, time zones, limits, directories, disk space, client tools."""

from __future__ import annotations

import errno
import os
import resource
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from django.conf import settings

from jobs.doctor.finding import Finding, broken, doubtful, joined, well
from jobs.pgtools import binaries
from jobs.pgtools.errors import NoClientTools
from jobs.pgtools.parent import ending_with_parent
from jobs.pgtools.toolset import Toolset
from jobs.units import in_bytes
from pgbr.invocation import command

OLDEST_PYTHON = (3, 11)
TIME_ZONES = Path("/usr/share/zoneinfo")
LEAST_FREE, LITTLE_FREE = 100 * 10**6, 10**9  # bytes
# By default a queue runs five jobs, each with a tool, its pipes, and connections to the server and the
# storage.
FEW_FILES, FEW_PROCESSES = 256, 200
FILES_REMEDY = "Raise the limit: `ulimit -n`, LimitNOFILE= of systemd, ulimits: of compose."
PROCESSES_REMEDY = "Raise the limit: `ulimit -u`, TasksMax= of systemd, pids_limit: of compose."


def toolsets() -> list[Toolset]:
    return binaries.discover([Path(path) for path in settings.PGBR_PG_BIN], settings.PGTOOLS_FOLDER)


def examine(tools: Sequence[Toolset]) -> Iterator[Finding]:
    yield python()
    yield time_zones()
    yield parent_death()
    yield limits()
    yield from client_tools(tools)
    yield from folder("scratch folder", settings.SCRATCH_FOLDER)
    yield from folder("backup folder", settings.BACKUP_FOLDER)
    if settings.EMBEDDED_DATABASE:
        yield from embedded_room(settings.PGBR_HOME / "embedded")


def python() -> Finding:
    version = ".".join(map(str, sys.version_info[:3]))
    if sys.version_info[:2] < OLDEST_PYTHON:
        return broken("python", f"Python {version}", "Use Python 3.11 or newer.")
    return well("python", f"Python {version}")


def time_zones() -> Finding:
    if (TIME_ZONES / "UTC").exists():
        return well("time zones", str(TIME_ZONES))
    remedy = "Install the package tzdata: the embedded PostgreSQL reads it, and so do schedules."
    return broken("time zones", f"{TIME_ZONES} is missing.", remedy)


def parent_death() -> Finding:
    if sys.platform != "linux":
        return well("end of tools", "Tools of a killed worker are ended by its successor.")
    if found := ending_with_parent("KILL"):
        return well("end of tools", f"{found[0]} ends a killed worker's tools with it.")
    remedy = "Install util-linux."
    said = "setpriv is missing, or cannot do this (BusyBox): pg_dump outlives a killed worker."
    return doubtful("end of tools", said, remedy)


def limits() -> Finding:
    """Check this process's resource limits, which a worker started the same way also has."""
    files, processes = (
        resource.getrlimit(which)[0] for which in (resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC)
    )
    found = []
    if 0 <= files < FEW_FILES:
        message = f"A process may open {files} files: jobs and the dashboard fail with more."
        found.append(doubtful("limits", message, FILES_REMEDY))
    if 0 <= processes < FEW_PROCESSES:
        message = f"This account may have {processes} processes and threads: tools cannot be started beyond."
        found.append(doubtful("limits", message, PROCESSES_REMEDY))
    return joined("limits", found, f"{_limit(files)} open files, {_limit(processes)} processes")


def _limit(number: int) -> str:
    return str(number) if number >= 0 else "any number of"


def client_tools(tools: Sequence[Toolset]) -> Iterator[Finding]:
    """Yield a finding for each toolset, and for each PGBR_PG_BIN directory that has none."""
    for toolset in tools:
        codecs = ", ".join(sorted(toolset.compressors))
        yield well("client tools", f"PostgreSQL {toolset.label} in {toolset.bin} ({codecs})")
    for folder_name in settings.PGBR_PG_BIN:
        try:
            binaries.probe(Path(folder_name))
        except NoClientTools as error:
            yield broken("client tools", str(error), f"Correct PGBR_PG_BIN, which names {folder_name}.")
    if not tools:
        remedy = f"Run `{command('pgtools install MAJOR')}`, or install postgresql-client."
        message = "No pg_dump, pg_restore and psql were found. The first job downloads them from conda-forge."
        yield doubtful("client tools", message, remedy)


def folder(subject: str, path: Path) -> Iterator[Finding]:
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=path) as file:
            file.write(b"pgbr")
            file.flush()
        free = shutil.disk_usage(path).free
    except OSError as error:
        yield broken(subject, f"{path} cannot be written: {error.strerror or error}.", _remedy(error))
        return
    yield room(subject, str(path), free, "the next backup fails")


def embedded_room(path: Path) -> Iterator[Finding]:
    """Check the free space of the embedded server, which stops all of pgbr when its disk is full."""
    with suppress(OSError):  # It may not exist yet. The database check reports other errors.
        free = shutil.disk_usage(path).free
        yield room("embedded data", str(path), free, "pgbr's own database stops when it is full")


def room(subject: str, where: str, free: int, consequence: str) -> Finding:
    """Return a finding whose level depends on `free`, the free disk space in bytes."""
    message = f"{where}, {in_bytes(free)} free"
    if free < LEAST_FREE:
        return broken(subject, message, f"Free some space: {consequence}.")
    if free < LITTLE_FREE:
        return doubtful(subject, message, f"Free some space before {consequence}.")
    return well(subject, message)


def _remedy(error: OSError) -> str:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "Free some space there."
    if error.errno == errno.EROFS:
        return "Its file system is mounted read-only: see why (`dmesg`), and mount it for writing."
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return FILES_REMEDY
    return f"Make it writable for {_account()}, or set PGBR_HOME."


def _account() -> str:
    return "root" if os.geteuid() == 0 else f"uid {os.geteuid()}"
