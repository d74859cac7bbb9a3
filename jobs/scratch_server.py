"""A PostgreSQL server for a while: in a job's scratch folder, for nobody else, and gone with the folder.

It listens on a socket of its own only and is never synced to disk. Whoever sweeps the folder of a killed job
ends the server first.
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
    # What is restored must not begin to work: no subscription fetches anything.
    "max_logical_replication_workers": "0",
    "max_locks_per_transaction": "512",
    "maintenance_work_mem": "256MB",
    # In files of its own: /dev/shm of a container is small, and would keep what a killed server left.
    "dynamic_shared_memory_type": "mmap",
    "log_min_messages": "fatal",
    "log_checkpoints": "off",
    "timezone": "UTC",
    "log_timezone": "UTC",
}


@contextmanager
def running(folder: Path, major: int) -> Iterator[Conninfo]:
    """A new server of that major in `folder`, which is the job's own: how its superuser gets in.

    Programs that this machine lacks are installed first. Raises `LocalServerError`.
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
    """End the server in that folder, if there is one, whoever started it; its programs may be gone by now."""
    data = folder / PLACE / "data"
    if not data.is_dir():
        return
    account = account_of(data.stat().st_uid) if os.geteuid() == 0 else None
    run = Cluster(Path(), data, folder / PLACE / "run", account=account).run
    postmaster.end(data, run, account)
    if not run.is_relative_to(folder.resolve()):  # its path was too long for a socket
        shutil.rmtree(run, ignore_errors=True)


def _place(folder: Path, account: Account | None) -> Path:
    """The server's own; its account has to pass through those above it."""
    place = folder / PLACE
    place.mkdir(mode=0o700)
    if account is not None:
        for above in (folder.parent.parent, folder.parent, folder):
            admit(account, above)
        os.chown(place, account.uid, account.gid)
    return place


def accepts(server: Conninfo) -> bool:
    """Does it take connections?"""
    return cluster_accepts(server.host, int(server.port))
