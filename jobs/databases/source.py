"""Inspection of the source database before a dump: server details, client tools and tables."""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Self

import psycopg

from jobs.connections.metadata_database import QueryRunner, reject_own_database
from jobs.runtime.control import JobControl
from jobs.runtime.errors import is_transient, masked_reason
from jobs.runtime.programs import toolsets_for
from pgbr.postgres.client.connection import pooler
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline, disconnect_session
from pgbr.postgres.client.connection.session import Session, terminate_sessions
from pgbr.postgres.client.connection.settings import pin_settings
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dump.children import find_children, report_children
from pgbr.postgres.dump.flags import Children, DumpFlags
from pgbr.postgres.dump.missing_rows import MissingRows, find_missing_rows
from pgbr.postgres.dump.outside_objects import OutsideObject, find_outside_objects
from pgbr.postgres.dump.selected_objects import require_matches, table_sizes
from pgbr.postgres.dump.standby import Standby, inspect_standby
from pgbr.postgres.dump.table_files import TableFiles, read_table_files
from pgbr.postgres.introspect import server
from pgbr.postgres.introspect.server import ServerFacts
from pgbr.postgres.known_bugs import has_standby_snapshot_bug, standby_warnings
from pgbr.postgres.versions import connected_version, reported_version

SESSION_TIMEOUT_SECONDS = 900.0  # total for all queries before a dump


@dataclass(frozen=True)
class SourceDatabase:
    """The inspected source database of a dump.

    `conninfo` leads only to the inspected host, even if the URL has several.
    `weights` maps each table whose rows will be dumped to its size in bytes. It is empty if `counted` is
    false, which means that the sizes could not be read. `warnings` are saved in the job's history. `files` is
    the state that `RewriteGuard` compares with. `children` belongs in the flags of the dump. `cautions` are
    the warnings, besides those of `missing_rows`, that a pre-flight check shows too.
    """

    conninfo: Conninfo
    facts: ServerFacts
    toolset: Toolset
    weights: dict[str, int]
    warnings: list[str]
    counted: bool = True
    missing_rows: MissingRows = field(default_factory=MissingRows)
    files: TableFiles = field(default_factory=dict)
    children: Children = field(default_factory=Children)
    standby: Standby | None = None
    cautions: list[str] = field(default_factory=list)
    outside_objects: list[OutsideObject] = field(default_factory=list)

    @property
    def bytes(self) -> int:
        """The size on the server of the rows to be dumped, or of the whole database if unknown."""
        return sum(self.weights.values()) if self.counted else self.facts.size_bytes or 0

    @property
    def can_share_snapshot(self) -> bool:
        """False for a standby that a shared snapshot can corrupt. Every parallel dump shares one."""
        return not (self.facts.in_recovery and self._has_snapshot_bug)

    @property
    def _has_snapshot_bug(self) -> bool:
        return has_standby_snapshot_bug(reported_version(self.facts.version_num, self.facts.version))

    def standby_guard(self, flags: DumpFlags) -> dict[str, str]:
        """Return variables that keep a parallel pg_dump away from a standby that it could corrupt.

        pg_dump exports a snapshot by itself, and a load balancer or a failover can lead it to a standby at
        the address of the inspected primary.
        """
        if flags.jobs == 1 or not self._has_snapshot_bug:
            return {}
        return {"PGTARGETSESSIONATTRS": "primary" if self.toolset.major >= 14 else "read-write"}

    def environment(self, folder: Path, application_name: str) -> dict[str, str]:
        """Return pg_dump's environment.

        It would otherwise write in the role's or the database's client_encoding, which may lose characters.
        """
        found = self.conninfo.environment(folder, application_name) | self.toolset.environment()
        return found | {"PGCLIENTENCODING": self.facts.encoding}


class SourceConnection:
    """A connection to the source that the steps of a job pass on, so that they need not each open one.

    A step owns the session from `take` until it calls `keep` or closes it. A step's thread may be abandoned
    after a stop, so a session that arrives after the `with` block has ended is closed.
    """

    def __init__(self, conninfo: Conninfo, folder: Path, application_name: str) -> None:
        self.conninfo, self.folder, self.application_name = conninfo, folder, application_name
        self._lock = threading.Lock()
        self._idle: Session | None = None
        self._ended = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._ended = True
        self.release()

    def keep(self, session: Session) -> None:
        """Keep an idle session for the next step."""
        with self._lock:
            self._idle = session
        if self._ended:
            self.release()

    def release(self) -> None:
        """Close the kept session, if there is one, to free its connection slot on the server."""
        if session := self._pop():
            session.close()

    def take(self, limit: SessionDeadline) -> Session:
        """Return a session with an empty search_path, watched by `limit`.

        This is the kept session, or a new one if there is none or the server has closed it meanwhile. Raise
        `ConnectionFailed` or `psycopg.Error`.
        """
        if kept := self._pop():
            with suppress(psycopg.Error):
                return _prepare(kept, limit)
        return _prepare(self.conninfo.connect(self.folder, self.application_name), limit)

    @contextmanager
    def borrow(self, seconds: float, control: JobControl) -> Iterator[Session]:
        """Take the session for the block and keep it afterwards. A stop or `seconds` cuts it off."""
        with SessionDeadline(seconds) as limit:
            session = self.take(limit)
            try:
                with control.kill_on_stop(partial(disconnect_session, session)):
                    yield session
            finally:
                self.keep(session)

    def _pop(self) -> Session | None:
        with self._lock:
            session, self._idle = self._idle, None
        return session


def _prepare(session: Session, limit: SessionDeadline) -> Session:
    try:
        limit.watch(session)
        pin_settings(session)
    except BaseException:
        session.close()
        raise
    return session


@contextmanager
def source_session(
    conninfo: Conninfo,
    folder: Path,
    application_name: str,
    *,
    seconds: float = SESSION_TIMEOUT_SECONDS,
    connect_seconds: int | None = None,
    keep_in: SourceConnection | None = None,
) -> Iterator[Session]:
    """Open a connection that no pooler shares with other clients, and yield it.

    `folder` holds the files that libpq reads. The connection is cut off after `seconds`. Connecting times out
    after about `connect_seconds`, or as the URL specifies if that is None. If the block succeeds, the
    connection is passed to `keep_in` instead of being closed.

    Raise `ConnectionFailed`, `PoolerDetected`, or `QueryFailed` if the connection fails while in use.
    """

    effective = conninfo if connect_seconds is None else conninfo.with_connect_timeout(connect_seconds)

    def connect() -> Session:
        opened = effective.connect(folder, application_name)
        limit.watch(opened)
        return opened

    with SessionDeadline(seconds) as limit:
        try:
            with ExitStack() as closing:
                connection = closing.enter_context(connect())
                pooler.refuse_pooler(connection, connect)
                pin_settings(connection)
                yield connection
                if keep_in is not None:
                    keep_in.keep(connection)
                    closing.pop_all()
        except (psycopg.Error, QueryFailed) as error:
            if not limit.exceeded and isinstance(error, QueryFailed):
                raise
            reason, transient = masked_reason(error, conninfo.secrets), is_transient(error)
        else:
            return
    if limit.exceeded:
        reason, transient = limit.reason, False
    raise QueryFailed(
        f'Could not inspect database "{conninfo.dbname}" on {conninfo.host_label}: {reason}',
        transient=transient,
    )


def inspect_source(
    conninfo: Conninfo,
    flags: DumpFlags,
    folder: Path,
    application_name: str,
    control: JobControl,
    *,
    spare: Collection[int] = (),
    read: QueryRunner | None = None,
    keep_in: SourceConnection | None = None,
) -> SourceDatabase:
    """Connect to the source database, and return what a dump needs to know about it.

    This also terminates sessions left by an earlier run of the job: all that use `application_name`, except
    the pids in `spare`. `read` runs queries on the metadata database from another thread, and defaults to the
    jobs' shared connection. `keep_in` receives the connection afterwards.

    Raise `PgToolsError` for a failed login, a pooler, client tools that are too old, a pattern that matches
    nothing, or the metadata database when its owner is not a superuser. Raise `Stopped` as soon as a stop is
    requested, even if the server is unresponsive.
    """
    run_query = read or control.retry_on_outage

    def inspect() -> SourceDatabase:
        with (
            source_session(conninfo, folder, application_name, keep_in=keep_in) as connection,
            control.kill_on_stop(partial(disconnect_session, connection)),
        ):
            terminate_sessions(connection, application_name, control.confirm_claim, spare=spare)
            reached = conninfo.pinned_to(connection.info, folder)
            if keep_in is not None:
                keep_in.conninfo = reached
            return replace(_describe(connection, conninfo, flags, run_query), conninfo=reached)

    return control.run_interruptibly(inspect)


def _describe(connection: Session, conninfo: Conninfo, flags: DumpFlags, read: QueryRunner) -> SourceDatabase:
    facts = server.inspect_server(connection)
    reject_own_database(conninfo, connection, facts, read)
    toolset = binaries.choose_toolset(facts.major, toolsets_for(facts.major))
    warnings = require_matches(connection, flags)
    flags = replace(flags, children=find_children(connection, flags))
    report = report_children(connection, flags)
    try:
        missing = find_missing_rows(connection, flags, in_recovery=facts.in_recovery)
    except QueryFailed as error:
        missing = MissingRows()
        warnings.append(
            "Rows may be missing from the dump: the check for unlogged tables on a standby and for row "
            f"security failed. {error}"
        )
    missing = replace(
        missing, children=report.outside, compressed=report.compressed, hypertables=report.hypertables
    )
    standby = inspect_standby(connection) if facts.in_recovery else None
    cautions = [*(standby.warnings() if standby else ()), *report.warnings]
    if facts.in_recovery:
        cautions += standby_warnings(connected_version(connection.info))
    warnings += [*missing.warnings(), *cautions]
    try:
        sizes, counted = table_sizes(connection, flags), True
    except QueryFailed as error:
        # The dump does not need the sizes.
        warnings.append(f"Progress was not estimated because table sizes could not be read. {error}")
        sizes, counted = {}, False
    try:
        files = read_table_files(connection, flags)
    except QueryFailed as error:
        warnings.append(f"A table that was truncated just as the dump started may be empty in it. {error}")
        files = {}
    try:
        outside = find_outside_objects(connection, flags)
    except QueryFailed as error:
        warnings.append(f"The objects that depend on the dumped schemas were not recorded. {error}")
        outside = []
    source = SourceDatabase(
        conninfo, facts, toolset, sizes, warnings, counted, missing, files, flags.children, standby, cautions
    )
    return replace(source, outside_objects=outside)
