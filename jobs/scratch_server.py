"""A temporary PostgreSQL server that is private to one job and lives in its scratch directory.

It listens only on a private Unix socket and never syncs to disk. The sweep that removes a killed job's
directory stops the server first.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.conf import settings

from jobs.pgtools.conninfo import Conninfo
from jobs.server_programs import programs
from pgbr import postmaster
from pgbr.accounts import Account, account_of, admit, server_account
from pgbr.cluster import Cluster
from pgbr.cluster import accepts as cluster_accepts
from pgbr.ports import free_port
from pgbr.server_tools import OLDEST_MAJOR, readable

PLACE = "server"
SUPERUSER = "postgres"
SETTINGS = {
    "fsync": "off",
    "synchronous_commit": "off",
    "full_page_writes": "off",
    "wal_level": "minimal",
    "max_wal_senders": "0",
    "autovacuum": "off",
    # Restored subscriptions must not start replicating.
    "max_logical_replication_workers": "0",
    "max_locks_per_transaction": "512",
    "maintenance_work_mem": "256MB",
    # Use files in the data directory: a container's /dev/shm is small, and would retain what a killed server
    # left behind.
    "dynamic_shared_memory_type": "mmap",
    "log_min_messages": "fatal",
    "log_checkpoints": "off",
    "timezone": "UTC",
    "log_timezone": "UTC",
}


@contextmanager
def running(folder: Path, major: int) -> Iterator[Conninfo]:
    """Start a new server in the job's `folder` and yield its superuser's connection settings.

    The programs for `major` are installed first if this host lacks them. Raise `LocalServerError` on failure.
    """
    account = server_account()
    place = _place(folder, account)  # First: it also lets the account reach the programs in PGBR_HOME.
    tools = readable(programs(max(major, OLDEST_MAJOR)), account, settings.PGTOOLS_FOLDER / "readable")
    cluster = Cluster(
        tools.bin,
        place / "data",
        folder / PLACE / "run",
        account=account,
        library_path=tools.library_path,
        network=False,
    )
    password = secrets.token_urlsafe(24)
    try:
        cluster.init(SUPERUSER, password, settings=SETTINGS)
        cluster.start(free_port())
        yield Conninfo(str(cluster.run), str(cluster.port), SUPERUSER, "postgres", password, trusted=True)
    finally:
        end(folder)


def end(folder: Path) -> None:
    """Stop the server in `folder`, if any, regardless of which process started it.

    This works even if the server's programs have been removed.
    """
    data = folder / PLACE / "data"
    if not data.is_dir():
        return
    account = account_of(data.stat().st_uid) if os.geteuid() == 0 else None
    run = Cluster(Path(), data, folder / PLACE / "run", account=account).run
    postmaster.end(data, run, account)
    if not run.is_relative_to(folder.resolve()):  # It is elsewhere if the path was too long for a socket.
        shutil.rmtree(run, ignore_errors=True)


def _place(folder: Path, account: Account | None) -> Path:
    """Create the server's directory, and let its OS account traverse the parent directories."""
    place = folder / PLACE
    place.mkdir(mode=0o700)
    if account is not None:
        for above in (folder.parent.parent, folder.parent, folder):
            admit(account, above)
        os.chown(place, account.uid, account.gid)
    return place


def accepts(server: Conninfo) -> bool:
    """Return whether the server accepts connections."""
    return cluster_accepts(server.host, int(server.port))
