"""Dumping a server's global objects: roles, their settings and memberships, and tablespaces.

A database depends on these, but pg_dump does not include them. They are the same for every database of a
server, so backups share one run of pg_dumpall for as long as the catalogs that it reads are unchanged.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import astuple, dataclass, field
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from jobs.catalog.manifest import LOGINS_KEY, MAX_GLOBALS_BYTES
from jobs.databases.source import SourceConnection, SourceDatabase
from jobs.runtime.control import JobControl
from pgbr.postgres.client.connection.session import read_rows
from pgbr.postgres.client.errors import PgToolsError, ToolFailed
from pgbr.postgres.client.programs.process import ToolProcess, spawn
from pgbr.postgres.dump.flags import globals_argv
from pgbr.postgres.restore.saved_roles import logins_with_rights, omit_unrelated_secrets
from pgbr.storage.base import limit_chunks

MAX_SHARED_LOGINS = 16
MAX_SHARED_BYTES = 1 << 20  # per login; enough for about 4,000 roles
SHARED_RUN_SECONDS = 5.0  # how long to wait for another job's pg_dumpall, which may be stuck
CHECKSUM_SECONDS = 30.0
MAX_LOGINS_LISTED = 1000
PASSWORDS_DENIED = b"-- The server denied access to role passwords.\n"
# Everything that `pg_dumpall --globals-only` reads. The rows about databases are left out, so that creating
# or altering one changes nothing. Only the sum leaves the server.
CHECKSUM_QUERY = """
    SELECT count(*), sum(hashtextextended(entry COLLATE "C", 0)) FROM (
        SELECT concat_ws(' ', current_user, version(), current_setting('standard_conforming_strings'))
        UNION ALL SELECT 'role' || r::text FROM {roles} r
        UNION ALL SELECT 'member' || m::text FROM pg_auth_members m
        UNION ALL SELECT 'setting' || s::text FROM pg_db_role_setting s WHERE s.setdatabase = 0
        UNION ALL SELECT 'tablespace' || t::text || pg_tablespace_location(t.oid) FROM pg_tablespace t
        UNION ALL SELECT 'comment' || d::text FROM pg_shdescription d
            WHERE d.classoid <> 'pg_database'::regclass
        UNION ALL SELECT 'label' || l::text FROM pg_shseclabel l WHERE l.classoid <> 'pg_database'::regclass
        {parameters}
    ) AS entries (entry)
"""
PARAMETER_GRANTS = "UNION ALL SELECT 'parameter' || p::text FROM pg_parameter_acl p"  # from PostgreSQL 15


@dataclass
class SharedGlobals:
    """The latest globals that one login dumped, with the checksum of the catalogs at that time."""

    running: threading.Lock = field(default_factory=threading.Lock)
    latest: tuple[str, bytes] = field(default=("", b""), repr=False)


_lookup_lock = threading.Lock()  # lru_cache alone may create two entries for concurrent callers


@lru_cache(maxsize=MAX_SHARED_LOGINS)
def _shared_by(_login: bytes) -> SharedGlobals:
    return SharedGlobals()


def current_globals(
    account_id: object,
    source: SourceDatabase,
    connection: SourceConnection,
    environment: dict[str, str],
    control: JobControl,
) -> tuple[bytes, str | None]:
    """Return what `dump_globals` would, reusing an earlier result if the globals have not changed since.

    Results are shared only within this process, and only between backups of one account that connect with the
    same address, role, credentials and options. A failure is never shared.
    """
    read_checksum = partial(control.run_interruptibly, partial(_read_checksum, source, connection, control))
    with _lookup_lock:
        shared = _shared_by(_login_key(account_id, source))
    checksum = read_checksum()
    with _take_turn(shared, control):
        known, sql = shared.latest
        if checksum and checksum == known:
            return sql, None
        connection.release()  # The role or its pool may be limited to one connection.
        sql, warning = dump_globals(source, connection.folder, environment, control)
        # After a change during the run, the output may match neither checksum.
        is_shareable = 0 < len(sql) <= MAX_SHARED_BYTES and not sql.endswith(PASSWORDS_DENIED)
        if checksum and is_shareable and read_checksum() == checksum:
            shared.latest = checksum, sql
    return sql, warning


def _login_key(account_id: object, source: SourceDatabase) -> bytes:
    """Return a digest of everything apart from the catalogs that decides who gets which globals."""
    login, facts, tools = source.conninfo.replace_database("postgres"), source.facts, source.toolset
    parts = (
        account_id, astuple(login), tools.bin, tools.version,
        facts.system_identifier, facts.encoding, facts.reads_role_passwords,
    )  # fmt: skip
    return hashlib.sha256(ascii(parts).encode()).digest()


@contextmanager
def _take_turn(shared: SharedGlobals, control: JobControl) -> Iterator[None]:
    """Enter the block when no other job with this login is in it, or after `SHARED_RUN_SECONDS`."""
    deadline = time.monotonic() + SHARED_RUN_SECONDS
    while not (locked := shared.running.acquire(timeout=0.1)) and time.monotonic() < deadline:
        control.check()
    try:
        yield
    finally:
        if locked:
            shared.running.release()


def _read_checksum(source: SourceDatabase, connection: SourceConnection, control: JobControl) -> str:
    """Return a checksum of the globals that the role can see, or "" if they cannot be read."""
    query = CHECKSUM_QUERY.format(
        roles="pg_authid" if source.facts.reads_role_passwords else "pg_roles",
        parameters=PARAMETER_GRANTS if source.facts.major >= 15 else "",
    )
    with suppress(PgToolsError, psycopg.Error), connection.borrow(CHECKSUM_SECONDS, control) as session:
        return str(read_rows(session, query) or "")
    return ""


def dump_globals(
    source: SourceDatabase, folder: Path, environment: dict[str, str], control: JobControl
) -> tuple[bytes, str | None]:
    """Run `pg_dumpall --globals-only`, and return its output and a warning or None.

    If the passwords cannot be read, the roles are dumped without them (see `has_passwords`). If that fails
    too, as it does on managed servers that deny access, return empty bytes and a warning. That does not fail
    the backup.
    """
    # libpq would parse a database name such as "host=... user=..." as a connection string, so quote it.
    dbname = make_conninfo("", dbname=source.conninfo.dbname)

    def run(*, passwords: bool) -> bytes:
        argv = globals_argv(source.toolset, dbname, role_passwords=passwords)
        try:
            child = spawn(argv, environment, cwd=folder, secrets=source.conninfo.secrets)
            with child, control.kill_on_stop(child.kill):
                sql = _read_output(child)
                child.check()
        except ToolFailed as error:
            control.check_tool(error)
            raise
        return sql

    try:
        if not source.facts.reads_role_passwords:
            return run(passwords=False), None
        with suppress(ToolFailed):  # A managed server may deny what the role's privileges allow.
            return run(passwords=True), None
        return run(passwords=False) + PASSWORDS_DENIED, None
    except ToolFailed as error:
        return b"", (
            f"The server's globals (roles) could not be saved: {error.message} The database can still be "
            "restored. On a new server, create its roles first or restore without them."
        )


def has_passwords(source: SourceDatabase, sql: bytes) -> bool:
    """Return whether the output of `dump_globals` includes the roles' passwords."""
    return source.facts.reads_role_passwords and not sql.endswith(PASSWORDS_DENIED)


def passwords_entry(source: SourceDatabase, sql: bytes) -> dict[str, Any]:
    """Return the manifest's keys that say whether the globals `sql` have passwords, and who lacks one."""
    if not sql or has_passwords(source, sql):
        return {"role_passwords": True if sql else None}
    logins = logins_with_rights(sql, _named_roles(source))
    return {"role_passwords": False, LOGINS_KEY: logins[:MAX_LOGINS_LISTED]}


def without_other_secrets(source: SourceDatabase, sql: bytes) -> bytes:
    """Return the globals `sql` for an unencrypted backup, which must not expose other applications' roles."""
    return omit_unrelated_secrets(sql, _named_roles(source))


def _named_roles(source: SourceDatabase) -> set[str]:
    facts = source.facts
    return {facts.owner, *(facts.roles or ()), *facts.role_settings}


def _read_output(child: ToolProcess) -> bytes:
    sql = b"".join(limit_chunks(MAX_GLOBALS_BYTES, iter(lambda: child.stdout.read(65536), b"")))
    if len(sql) > MAX_GLOBALS_BYTES:
        raise ToolFailed("pg_dumpall", -1, "", f"the globals are larger than {MAX_GLOBALS_BYTES} bytes")
    return sql
