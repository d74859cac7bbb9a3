"""Temporary directories that are removed even if their process is killed.

This matters because they can contain a password file. A process holds the lock on its directory for as long
as it lives, so a directory whose lock can be acquired is an orphan.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from django.conf import settings

from jobs.runtime import drill_server, full_disk
from pgbr.postgres.client.connection.tunnel import tunnel_scope
from pgbr.util.disk import free_bytes_within
from pgbr.util.files import exists
from pgbr.util.text import format_limit
from pgbr.util.threads import run_alongside

LOCK_FILE = "lock"
DRAFT_PREFIX = ".new-"
DRAFT_SECONDS = 60  # Far longer than it takes to lock a new directory.
RESERVE_BYTES = 128 * 2**20  # Disk space left free for other processes.
POLL_SECONDS = 0.5


class DiskFull(OSError):
    """The error raised when less than `RESERVE_BYTES` of disk space is free."""


@contextmanager
def make_temporary_directory(name: str) -> Iterator[Path]:
    """Yield a new private directory (mode 0700) in PGBR_HOME/scratch whose name starts with `name`.

    SSH tunnels that connections open with this directory are closed with it.
    """
    root = _root()
    path = root / f"{name}-{secrets.token_hex(4)}"
    # Give it its final name only after locking it, so that a sweep cannot remove it in between.
    draft = root / f"{DRAFT_PREFIX}{path.name}"
    with ExitStack() as stack:
        draft.mkdir(mode=0o700)
        stack.callback(shutil.rmtree, draft, ignore_errors=True)
        descriptor = os.open(draft / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        stack.callback(os.close, descriptor)
        stack.callback(shutil.rmtree, path, ignore_errors=True)
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        draft.rename(path)
        with tunnel_scope(path):
            yield path


def free_bytes(path: Path) -> int:
    """Return the free space at `path`. In PGBR_HOME, it is at most what is left of PGBR_HOME_MAX_BYTES."""
    return free_bytes_within(path, Path(settings.PGBR_HOME), settings.PGBR_HOME_MAX_BYTES)


def limit_note() -> str:
    """Return the sentences that name the directory and its settings, to append to a message about space."""
    return f" The temporary directory is {settings.SCRATCH_FOLDER}. {full_disk.SETTING}{_home_limit()}"


def _home_limit() -> str:
    if not settings.PGBR_HOME_MAX_BYTES:
        return ""
    return (
        f" PGBR_HOME_MAX_BYTES (scratch.size in the Helm chart) limits {settings.PGBR_HOME} to "
        f"{format_limit(settings.PGBR_HOME_MAX_BYTES)}."
    )


@contextmanager
def guard_free_space(path: Path, kill: Callable[[], object]) -> Iterator[None]:
    """Call `kill` if free space on the disk of `path` falls below `RESERVE_BYTES` during the block.

    Use this around a tool that writes without a size limit. The exception that results from killing it is
    raised as `DiskFull`.
    """
    full = threading.Event()

    def watch(done: threading.Event) -> None:
        while not done.wait(POLL_SECONDS):
            if free_bytes(path) < RESERVE_BYTES:
                full.set()
                kill()
                return

    with run_alongside(watch):
        try:
            yield
        except Exception as error:
            if full.is_set() or full_disk.is_cause_of(error):
                raise DiskFull(errno.ENOSPC, os.strerror(errno.ENOSPC)) from error
            raise


def sweep_orphans() -> int:
    """Remove the temporary directories left by killed processes, and return their number.

    This upkeep task covers only this host.
    """
    return sum(_remove_orphan(path) for path in _root().iterdir())


def error_message(error: OSError) -> str:
    """Return the user-facing message for a file error, by default one in the worker's temporary directory."""
    if isinstance(error.filename, str | Path):
        path, root = Path(error.filename), Path(settings.SCRATCH_FOLDER)
        if path.is_absolute() and not any(map(path.is_relative_to, (root, root.resolve()))):
            return (
                f"{path} cannot be used: {error.strerror or error}. Check the permissions and the free space "
                f"of {path.parent} for the account that runs pgbr."
            )
    return f"{full_disk.message(error.strerror or error)}{_home_limit()}"


def _remove_orphan(path: Path) -> int:
    with suppress(OSError):
        if path.name.startswith(DRAFT_PREFIX) and time.time() - path.stat().st_mtime < DRAFT_SECONDS:
            return 0
        if not exists(path / LOCK_FILE):  # Killed before locking it, or while removing it.
            shutil.rmtree(path, ignore_errors=True)
            return 1
        descriptor = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            drill_server.stop_server(path)
            shutil.rmtree(path, ignore_errors=True)
            return 1
        finally:
            os.close(descriptor)
    return 0


def _root() -> Path:
    root = Path(settings.SCRATCH_FOLDER)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    return root
