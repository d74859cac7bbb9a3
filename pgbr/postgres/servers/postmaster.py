"""Detection of the processes that serve a data directory, and cleanup after a killed server.

PostgreSQL trusts the pid in postmaster.pid. It refuses to start while any process of the same account has
that pid, even an unrelated process or an unreaped zombie. Backends that outlive a killed server also block a
new one. These functions therefore verify what a process is instead of trusting its pid.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pgbr.postgres.servers.os_user import Account

PROC = Path("/proc")
ORPHAN_SECONDS = 10.0


@dataclass(frozen=True)
class PidFile:
    """The process id and port in postmaster.pid. `port` is 0 while the server is starting."""

    pid: int
    port: int


@dataclass(frozen=True)
class Usage:
    """The CPU time of some processes so far, and whether one of them is in an uninterruptible wait."""

    cpu_seconds: float
    waits_for_disk: bool


def read_pid_file(data: Path) -> PidFile | None:
    """Parse postmaster.pid. Return None if it is missing or does not contain a pid yet."""
    try:
        lines = (data / "postmaster.pid").read_text(errors="replace").splitlines()
    except OSError:
        return None
    lines += [""] * (4 - len(lines))
    if not lines[0].strip().isdigit():
        return None
    port = lines[3].strip()
    return PidFile(int(lines[0]), int(port) if port.isdigit() else 0)


def is_serving(pid: int, data: Path, account: Account | None) -> bool:
    """Return whether `pid` is a live (not zombie) PostgreSQL process that works in `data`."""
    if PROC.is_dir():
        return pid in _postgres_pids_in(data, account, [pid])
    state, _, command = _query_ps(pid).partition(" ")
    return bool(state) and not state.startswith("Z") and f"-D {data.resolve()}" in command


def process_usage(pid: int) -> Usage | None:
    """Return the usage of a process and its descendants, or None if /proc does not show the process."""
    stats = {}  # The fields of /proc/PID/stat from the third on: 0 is the state, and 1 the parent.
    for each in _all_pids():
        with suppress(OSError):
            stats[each] = (PROC / str(each) / "stat").read_text(errors="replace").rpartition(")")[2].split()
    if pid not in stats:
        return None
    family = [pid]
    for member in family:  # The list grows by each one's children.
        family += [child for child, fields in stats.items() if fields[1:2] == [str(member)]]
    ticks = sum(int(stats[member][11]) + int(stats[member][12]) for member in family)  # user and system
    return Usage(ticks / os.sysconf("SC_CLK_TCK"), any(stats[member][0] == "D" for member in family))


def terminate_server(data: Path, run: Path, account: Account | None) -> list[int]:
    """Shut down the server of `data` immediately, without pg_ctl, which may no longer be installed.

    Then clean up with `clear_leftovers`, and return the pids of the processes that could not be killed.
    """
    pid_file = read_pid_file(data)
    deadline = time.monotonic() + ORPHAN_SECONDS
    if pid_file is not None and is_serving(pid_file.pid, data, account):
        with suppress(ProcessLookupError):
            os.kill(pid_file.pid, signal.SIGQUIT)  # Unlike SIGKILL, this lets it release its shared memory.
        while is_serving(pid_file.pid, data, account) and time.monotonic() < deadline:
            time.sleep(0.02)
    return clear_leftovers(data, run, account)


def clear_leftovers(data: Path, run: Path, account: Account | None) -> list[int]:
    """Kill a dead server's orphaned processes and delete lock files with a reused or invalid pid.

    Call this only when the server of `data` is known to be dead. Return the orphans that are still alive
    after `ORPHAN_SECONDS`. Lock files whose process no longer exists are left for PostgreSQL, which uses them
    to check whether the shared memory is still in use.
    """
    deadline = time.monotonic() + ORPHAN_SECONDS
    while orphans := _postgres_pids_in(data, account, _all_pids()):
        if time.monotonic() > deadline:
            return sorted(orphans)
        for pid in orphans:
            # Crash recovery follows anyway, and a stopped or busy orphan would ignore any other signal.
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.02)
    for lock in [data / "postmaster.pid", *run.glob(".s.PGSQL.*.lock")]:
        with suppress(OSError):
            # A power failure can leave the file empty. PermissionError means another user's process.
            with suppress(ValueError, PermissionError):
                # The pid is negative in single-user mode.
                pid = abs(int(lock.read_text(errors="replace").split("\n", 1)[0]))
                os.kill(pid, 0)  # If it does not exist, ProcessLookupError skips the deletion.
            lock.unlink()
    return []


def _postgres_pids_in(data: Path, account: Account | None, pids: Iterable[int]) -> set[int]:
    """Return the pids that are the account's live PostgreSQL processes running in `data`."""
    uid = os.geteuid() if account is None else account.uid
    candidates = [pid for pid in pids if _is_postgres_of(pid, uid)]
    directory = str(data.resolve())
    return {pid for pid, cwd in _working_directories(candidates, account) if cwd == directory}


def _all_pids() -> list[int]:
    return [int(entry.name) for entry in PROC.iterdir() if entry.name.isdigit()] if PROC.is_dir() else []


def _is_postgres_of(pid: int, uid: int) -> bool:
    try:
        stat = (PROC / str(pid) / "stat").read_text(errors="replace")
        owner = (PROC / str(pid)).stat().st_uid
    except OSError:
        return False
    name, _, rest = stat.partition("(")[2].rpartition(")")
    return name.startswith("postgres") and owner == uid and rest.split()[0] not in ("Z", "X")


def _working_directories(pids: list[int], account: Account | None) -> Iterator[tuple[int, str]]:
    denied = []
    for pid in pids:
        try:
            yield pid, os.readlink(PROC / str(pid) / "cwd")
        except PermissionError:
            denied.append(pid)
        except OSError:
            continue
    if denied and account is not None:
        yield from _working_directories_as(account, denied)


def _working_directories_as(account: Account, pids: list[int]) -> Iterator[tuple[int, str]]:
    """Yield (pid, working directory) pairs, read by a shell that runs as the account.

    In a container, root may not be allowed to inspect another account's processes.
    """
    script = 'for p; do printf "%s %s\\n" "$p" "$(readlink "/proc/$p/cwd")"; done'
    result = subprocess.run(
        ["/bin/sh", "-c", script, "sh", *map(str, pids)],
        user=account.uid,
        group=account.gid,
        extra_groups=[account.gid],
        cwd="/",
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        check=False,
    )
    for line in result.stdout.splitlines():
        pid, _, cwd = line.partition(" ")
        yield int(pid), cwd


def _query_ps(pid: int) -> str:
    """Return a process's state and command line from ps, or "" if the process does not exist.

    This is the fallback for systems without /proc, such as macOS.
    """
    result = subprocess.run(  # nosec B607  # Anyone who controls PATH can already run arbitrary code.
        ["ps", "-ww", "-o", "stat=,command=", "-p", str(pid)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    return result.stdout.strip()
