"""Major version upgrades of the embedded server, by dump and restore.

During the upgrade both servers listen only on private sockets, so no other client can reach them. The web
server and workers wait, as they do during an outage. The old data is only read, and its directory is
retained.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo

from pgbr.embedded import server as embedded
from pgbr.embedded import swap
from pgbr.embedded.home import Config, Connection, locked, make_directories, write_private
from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import Account
from pgbr.postgres.servers.server_tools import ClusterError, ServerTools, ensure_readable, error_output
from pgbr.util.files import exists

INITIAL_DATABASES = ("postgres", "template1")
MARGIN_BYTES = 200 * 2**20
MAX_WAL_BYTES = 2**30  # PostgreSQL's max_wal_size
DATABASES_SQL = "SELECT datname FROM pg_database WHERE datallowconn ORDER BY datname"
TABLES_SQL = """
SELECT nspname, relname FROM pg_class JOIN pg_namespace AS schema ON schema.oid = relnamespace
WHERE relkind = 'r' AND nspname !~ '^pg_' AND nspname <> 'information_schema'
ORDER BY nspname, relname
"""


@dataclass(frozen=True)
class UpgradeResult:
    """The result of an upgrade: the old and new major versions, and the old data directory's path."""

    old: int
    new: int
    old_data: Path


def upgrade(
    home: Path, programs: Callable[[int], ServerTools], prepare: Callable[[Connection], None]
) -> UpgradeResult | None:
    """Upgrade the embedded PostgreSQL server to the major version that a new one would use.

    Return None if that version is not newer. `programs` is called once, to get the old major version's
    programs. `prepare` is called with the application's database on the new server before any other client
    can connect. On failure, raise LocalServerError; the old data stays in use.
    """
    config = Config(home.absolute())
    if config.major() is None and not swap.is_in_progress(config):
        raise ClusterError(f"There is no embedded database to upgrade in {config.folder}.")
    account = embedded.account_for(config)
    make_directories(config, account)
    was_running = embedded.status(home).running
    try:
        with locked(config):
            swap.finish_swap(config)
            return _upgrade(config, account, programs, prepare)
    finally:
        if was_running:
            embedded.ensure(home)


def _upgrade(
    config: Config,
    account: Account | None,
    programs: Callable[[int], ServerTools],
    prepare: Callable[[Connection], None],
) -> UpgradeResult | None:
    old_major, new_tools = config.major() or 0, embedded.programs_for_new_server(config)
    new_major = (new_tools.version or (0, 0))[0]
    if new_major <= old_major:
        return None
    _require_disk_space(config)
    binaries = config.folder / "binaries"
    old_tools = ensure_readable(programs(old_major), account, binaries)
    new_tools = ensure_readable(new_tools, account, binaries)
    work_dir = swap.upgrade_dir(config)

    def cluster(tools: ServerTools, data: Path, run: Path) -> Cluster:
        return Cluster(tools.bin, data, run, account=account, library_path=tools.library_path, network=False)

    cluster(old_tools, config.data, config.run).stop("fast")
    if swap.is_in_progress(config):
        swap.discard(config, account)
    old = cluster(old_tools, config.data, work_dir / "old")
    new = cluster(new_tools, work_dir / "data", work_dir / "run")
    password = embedded.superuser_password(config, old)
    try:
        work_dir.mkdir(mode=0o700)
        if account is not None:
            shutil.chown(work_dir, account.uid, account.gid)
        new.init(embedded.SUPERUSER, password, settings=embedded.SETTINGS)
        with _running(old, password) as source, _running(new, password) as target:
            _ClusterCopier(config, new.tools, source, target).copy_all()
            prepare(replace(target, dbname=embedded.DATABASE))
        old_data = swap.commit_upgrade(config)
    except psycopg.Error as error:
        raise ClusterError(
            f"The data could not be copied, so the old data remains in use: {error}"
        ) from error
    finally:
        if not exists(work_dir / "complete"):
            shutil.rmtree(work_dir, ignore_errors=True)
    return UpgradeResult(old_major, new_major, old_data)


def _require_disk_space(config: Config) -> None:
    size = 0
    for directory, _, names in os.walk(config.data):
        if Path(directory).is_relative_to(config.data / "pg_wal"):
            continue
        for name in names:
            with suppress(FileNotFoundError):  # The server may still be running.
                size += Path(directory, name).lstat().st_size
    needed, free = size + min(size, MAX_WAL_BYTES) + MARGIN_BYTES, shutil.disk_usage(config.folder).free
    if free < needed:
        raise ClusterError(
            f"The upgrade needs {needed >> 20} MB of disk space, but {config.folder} has "
            f"{free >> 20} MB free. Nothing was changed. Free disk space and try again."
        )


@contextmanager
def _running(cluster: Cluster, password: str) -> Iterator[Connection]:
    cluster.start(free_port())
    try:
        yield Connection(str(cluster.run), cluster.port or 0, embedded.SUPERUSER, password, "postgres")
    finally:
        cluster.stop("fast")
        # The regular path was too long for a socket, so this directory is elsewhere.
        if not cluster.run.is_relative_to(cluster.data.parent):
            shutil.rmtree(cluster.run, ignore_errors=True)


class _ClusterCopier:
    """Copies all roles and databases into a new server, using the newer version's client tools."""

    def __init__(self, config: Config, tools: ServerTools, source: Connection, target: Connection) -> None:
        self._tools = tools
        self._source = source
        self._target = target
        self._log = swap.upgrade_dir(config) / "pg_dump.log"
        self._password = swap.upgrade_dir(config) / "password"
        escaped = source.password.replace("\\", "\\\\").replace(":", "\\:")
        write_private(config, self._password, f"*:*:*:*:{escaped}\n")

    def copy_all(self) -> None:
        """Copy all roles and databases to the new server, and compare the tables' row counts.

        Raise ClusterError on a failure or a mismatch.
        """
        self._copy_roles()
        with self._source.connect() as session:
            names = [name for (name,) in session.execute(DATABASES_SQL)]
        for name in names:
            self._copy_database(name)
        for name in names:
            self._compare(name)

    def _copy_roles(self) -> None:
        dumped = subprocess.run(
            [str(self._tools.bin / "pg_dumpall"), "--globals-only"],
            env=self._environment(self._source), stdin=subprocess.DEVNULL, capture_output=True, text=True,
            check=False,
        )  # fmt: skip
        if dumped.returncode != 0:
            raise ClusterError(f"The roles of the old server could not be read: {error_output(dumped)}")
        create_superuser = f"CREATE ROLE {embedded.SUPERUSER};"
        script = "\n".join(line for line in dumped.stdout.splitlines() if line != create_superuser)
        loaded = subprocess.run(
            self._psql("postgres"), env=self._environment(self._target), input=script, capture_output=True,
            text=True, check=False,
        )  # fmt: skip
        if loaded.returncode != 0:
            raise ClusterError(f"The roles could not be created in the new server: {error_output(loaded)}")

    def _copy_database(self, name: str) -> None:
        create = [] if name in INITIAL_DATABASES else ["--create"]
        command = [str(self._tools.bin / "pg_dump"), *create, _dbname_option(name)]
        with self._log.open("w+", encoding="utf-8", errors="replace") as log:
            dump = subprocess.Popen(
                command, env=self._environment(self._source), stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE, stderr=log,
            )  # fmt: skip
            with dump:
                loaded = subprocess.run(
                    self._psql("postgres" if create else name), env=self._environment(self._target),
                    stdin=dump.stdout, capture_output=True, text=True, check=False,
                )  # fmt: skip
            log.seek(0)
            output = " ".join(log.read().split())
        if dump.returncode != 0 or loaded.returncode != 0:
            raise ClusterError(
                f"The database {name!r} could not be copied: {output} {error_output(loaded)}".strip()
            )

    def _compare(self, name: str) -> None:
        before = _count_rows(replace(self._source, dbname=name))
        after = _count_rows(replace(self._target, dbname=name))
        if before != after:
            differing = sorted(table for table in before | after if before.get(table) != after.get(table))
            raise ClusterError(
                f"The copy of {differing[0]} in the database {name!r} has {after.get(differing[0])} rows, "
                f"but the original has {before.get(differing[0])}. The old data remains in use."
            )

    def _psql(self, database: str) -> list[str]:
        options = ["--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", _dbname_option(database)]
        return [str(self._tools.bin / "psql"), *options]

    def _environment(self, server: Connection) -> dict[str, str]:
        login = {"PGHOST": server.host, "PGPORT": str(server.port), "PGUSER": server.user}
        return self._tools.environment() | login | {"PGPASSFILE": str(self._password)}


def _dbname_option(database: str) -> str:
    """Return --dbname with a connection string, since a bare name that contains "=" would be misparsed."""
    return f"--dbname={make_conninfo(dbname=database)}"


def _count_rows(server: Connection) -> dict[str, int]:
    """Return each table's row count. Also run ANALYZE, because the dump has no planner statistics."""
    counts = {}
    with server.connect() as session:
        for schema, table in session.execute(TABLES_SQL.encode()).fetchall():
            name = sql.Identifier(schema, table)
            (count,) = session.execute(sql.SQL("SELECT count(*) FROM {}").format(name)).fetchone() or (0,)
            counts[f"{schema}.{table}"] = count
        session.execute("ANALYZE")
    return counts
