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

from pgbr.postgres.os_user import Account

PROC = Path("/proc")
ORPHAN_SECONDS = 10.0


@dataclass(frozen=True)
class PidFile:
    """The contents of postmaster.pid. `port` is 0 and `sockets` is "" while the server is starting."""

    pid: int
    port: int
    sockets: str


def read_pid_file(data: Path) -> PidFile | None:
    """Parse postmaster.pid. Return None if it is missing or does not contain a pid yet."""
    try:
        lines = (data / "postmaster.pid").read_text(errors="replace").splitlines()
    except OSError:
        return None
    lines += [""] * (5 - len(lines))
    if not lines[0].strip().isdigit():
        return None
    port = lines[3].strip()
    return PidFile(int(lines[0]), int(port) if port.isdigit() else 0, lines[4].strip())


def is_serving(pid: int, data: Path, account: Account | None) -> bool:
    """Return whether `pid` is a live (not zombie) PostgreSQL process that works in `data`."""
    if PROC.is_dir():
        return pid in _postgres_pids_in(data, account, [pid])
    state, _, command = _query_ps(pid).partition(" ")
    return bool(state) and not state.startswith("Z") and f"-D {data.resolve()}" in command


def terminate_server(data: Path, run: Path, account: Account | None) -> list[int]:
    """Shut down the server of `data` immediately, without pg_ctl, which may no longer be installed.

    Then call `clear_leftovers` and return its result.
    """
    found = read_pid_file(data)
    deadline = time.monotonic() + ORPHAN_SECONDS
    if found is not None and is_serving(found.pid, data, account):
        with suppress(ProcessLookupError):
            os.kill(found.pid, signal.SIGQUIT)  # Unlike SIGKILL, this lets it release its shared memory.
        while is_serving(found.pid, data, account) and time.monotonic() < deadline:
            time.sleep(0.02)
    return clear_leftovers(data, run, account)


def clear_leftovers(data: Path, run: Path, account: Account | None) -> list[int]:
    """Kill a dead server's orphaned processes and delete lock files whose pid has been reused.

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
        _remove_lock_if_pid_reused(lock)
    return []


def _remove_lock_if_pid_reused(lock: Path) -> None:
    with suppress(OSError, ValueError):
        # The pid is negative in single-user mode.
        pid = abs(int(lock.read_text(errors="replace").split("\n", 1)[0]))
        if _exists(pid):
            lock.unlink()


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def _postgres_pids_in(data: Path, account: Account | None, pids: Iterable[int]) -> set[int]:
    """Return the pids that are the account's live PostgreSQL processes running in `data`."""
    uid = os.geteuid() if account is None else account.uid
    candidates = [pid for pid in pids if _is_postgres_of(pid, uid)]
    folder = str(data.resolve())
    return {pid for pid, where in _working_folders(candidates, account) if where == folder}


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


def _working_folders(pids: list[int], account: Account | None) -> Iterator[tuple[int, str]]:
    refused = []
    for pid in pids:
        try:
            yield pid, os.readlink(PROC / str(pid) / "cwd")
        except PermissionError:
            refused.append(pid)
        except OSError:
            continue
    if refused and account is not None:
        yield from _working_folders_as(account, refused)


def _working_folders_as(account: Account, pids: list[int]) -> Iterator[tuple[int, str]]:
    """Yield (pid, working directory) pairs, read by a shell that runs as the account.

    In a container, root may not be allowed to inspect another account's processes.
    """
    script = 'for p; do printf "%s %s\\n" "$p" "$(readlink "/proc/$p/cwd")"; done'
    done = subprocess.run(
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
    for line in done.stdout.splitlines():
        pid, _, where = line.partition(" ")
        yield int(pid), where


def _query_ps(pid: int) -> str:
    """Return a process's state and command line from ps, or "" if the process does not exist.

    This is the fallback for systems without /proc, such as macOS.
    """
    done = subprocess.run(  # nosec B607  # Anyone who controls PATH can already run arbitrary code.
        ["ps", "-ww", "-o", "stat=,command=", "-p", str(pid)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout.strip()
