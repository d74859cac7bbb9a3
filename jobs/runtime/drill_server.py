"""A temporary PostgreSQL server that is private to one job and lives in its scratch directory.

It listens only on a private Unix socket and never syncs to disk. The sweep that removes a killed job's
directory stops the server first.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from jobs.runtime import full_disk
from jobs.runtime.programs import provide_locales, temporary_server_programs
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.servers import postmaster
from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.cluster import accepts_connections as cluster_accepts
from pgbr.postgres.servers.extensions import Programs
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import (
    Account,
    LocalServerError,
    account_by_uid,
    grant_traversal,
    server_account,
)
from pgbr.postgres.versions import OLDEST_MAJOR

SERVER_DIRECTORY = "server"
LOCALE_DIRECTORY = "locales"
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


@dataclass(frozen=True)
class DrillServer:
    """A running server. `missing_locales` are the requested locales that could not be provided."""

    superuser: Conninfo
    programs: Programs
    missing_locales: set[str]


@contextmanager
def run_server(
    folder: Path,
    major: int,
    *,
    extensions: Collection[str] = (),
    locales: Iterable[str] = (),
    settings: Mapping[str, str] = SETTINGS,
) -> Iterator[DrillServer]:
    """Run a temporary PostgreSQL server in `folder`, with the given extensions and libc locales if possible.

    The programs for `major` are installed first if this host lacks them. Raise `LocalServerError` on failure.
    """
    account = server_account()
    # This comes first, because it also lets the account reach the programs in PGBR_HOME.
    server_directory = create_server_directory(folder, account)
    programs = temporary_server_programs(max(major, OLDEST_MAJOR), account, extensions)
    locale_path = server_directory / LOCALE_DIRECTORY
    missing_locales = provide_locales(locales, locale_path)
    cluster = Cluster(
        programs.tools.bin,
        server_directory / "data",
        server_directory / "run",
        account=account,
        library_path=programs.tools.library_path,
        locale_path=locale_path if locale_path.exists() else None,
        network=False,
    )
    # A dump names the source's roles, such as postgres. None of them may be this server's superuser.
    name, password = f"pgbr_admin_{secrets.token_hex(8)}", secrets.token_urlsafe(24)
    try:
        try:
            cluster.init(name, password, settings=settings)
            cluster.start(free_port())
        except (LocalServerError, OSError) as error:
            if full_disk.is_nearly_full():  # The server cannot write the reason to its log either.
                raise LocalServerError(full_disk.message()) from error
            raise
        superuser = Conninfo(str(cluster.run), str(cluster.port), name, "postgres", password, trusted=True)
        yield DrillServer(superuser, programs, missing_locales)
    finally:
        stop_server(folder)


def stop_server(folder: Path) -> None:
    """Stop the temporary PostgreSQL server in `folder`, if any, whichever process started it.

    This works even if the server's programs have been removed.
    """
    data = folder / SERVER_DIRECTORY / "data"
    if not data.is_dir():
        return
    account = account_by_uid(data.stat().st_uid) if os.geteuid() == 0 else None
    run = Cluster(Path(), data, folder / SERVER_DIRECTORY / "run", account=account).run
    postmaster.terminate_server(data, run, account)
    if not run.is_relative_to(folder.resolve()):  # It is elsewhere if the path was too long for a socket.
        shutil.rmtree(run, ignore_errors=True)


def create_server_directory(folder: Path, account: Account | None) -> Path:
    """Create the server's directory, and let its OS account traverse the parent directories."""
    server_directory = folder / SERVER_DIRECTORY
    server_directory.mkdir(mode=0o700)
    if account is not None:
        for above in (folder.parent.parent, folder.parent, folder):
            grant_traversal(account, above)
        os.chown(server_directory, account.uid, account.gid)
    return server_directory


def accepts_connections(server: Conninfo) -> bool:
    """Return whether the server accepts connections."""
    return cluster_accepts(server.host, int(server.port))
