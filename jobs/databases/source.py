"""Inspection of the source database before a dump: server details, client tools and tables."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import psycopg

from jobs.databases.metadata_database import QueryRunner, reject_own_database
from jobs.host.programs import toolsets_for
from jobs.pgtools.connection import pooler
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.connection.deadline import SessionDeadline, disconnect_session
from jobs.pgtools.connection.session import Session, clear_search_path, terminate_sessions
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.missing_rows import MissingRows, find_missing_rows
from jobs.pgtools.dump.selection import require_matches, table_sizes
from jobs.pgtools.errors import QueryFailed
from jobs.pgtools.introspect import server
from jobs.pgtools.introspect.server import ServerFacts
from jobs.pgtools.programs import binaries
from jobs.pgtools.programs.toolset import Toolset
from jobs.processors.control import JobControl
from jobs.processors.errors import masked_reason

SESSION_TIMEOUT_SECONDS = 900.0  # total for all queries before a dump


@dataclass(frozen=True)
class SourceDatabase:
    """The inspected source database of a dump.

    `weights` maps each table whose rows will be dumped to its size in bytes. It is empty if `counted` is
    false, which means that the sizes could not be read. `warnings` are saved in the job's history.
    """

    conninfo: Conninfo
    facts: ServerFacts
    toolset: Toolset
    weights: dict[str, int]
    warnings: list[str]
    counted: bool = True
    missing_rows: MissingRows = field(default_factory=MissingRows)

    @property
    def bytes(self) -> int:
        """The size on the server of the rows to be dumped, or of the whole database if unknown."""
        return sum(self.weights.values()) if self.counted else self.facts.size_bytes or 0


@contextmanager
def source_session(
    conninfo: Conninfo,
    folder: Path,
    application_name: str,
    *,
    seconds: float = SESSION_TIMEOUT_SECONDS,
    connect_seconds: int | None = None,
) -> Iterator[Session]:
    """Open a connection that no pooler shares with other clients, and yield it.

    `folder` holds the files that libpq reads. The connection is cut off after `seconds`. Connecting times out
    after about `connect_seconds`, or as the URL specifies if that is None.

    Raise `ConnectionFailed`, `PoolerDetected`, or `QueryFailed` if the connection fails while in use.
    """

    effective = conninfo if connect_seconds is None else conninfo.with_connect_timeout(connect_seconds)

    def connect() -> Session:
        opened = effective.connect(folder, application_name)
        limit.watch(opened)
        return opened

    with SessionDeadline(seconds) as limit:
        try:
            with connect() as connection:
                pooler.refuse_pooler(connection, connect)
                clear_search_path(connection)
                yield connection
        except (psycopg.Error, QueryFailed) as error:
            if not limit.exceeded and isinstance(error, QueryFailed):
                raise
            reason = masked_reason(error, conninfo.secrets)
        else:
            return
    if limit.exceeded:
        reason = limit.reason
    raise QueryFailed(f'Could not inspect database "{conninfo.dbname}" on {conninfo.host_label}: {reason}')


def inspect_source(
    conninfo: Conninfo,
    flags: DumpFlags,
    folder: Path,
    application_name: str,
    control: JobControl,
    *,
    spare: Collection[int] = (),
    read: QueryRunner | None = None,
) -> SourceDatabase:
    """Connect to the source database, and return what a dump needs to know about it.

    This also terminates sessions left by an earlier run of the job: all that use `application_name`, except
    the pids in `spare`. `read` runs queries on the metadata database from another thread, and defaults to the
    jobs' shared connection.

    Raise `PgToolsError` for a failed login, a pooler, client tools that are too old, a pattern that matches
    nothing, or the metadata database when its owner is not a superuser. Raise `Stopped` as soon as a stop is
    requested, even if the server is unresponsive.
    """
    run_query = read or control.retry_on_outage

    def inspect() -> SourceDatabase:
        with (
            source_session(conninfo, folder, application_name) as connection,
            control.kill_on_stop(partial(disconnect_session, connection)),
        ):
            terminate_sessions(connection, application_name, control.confirm_claim, spare=spare)
            return _describe(connection, conninfo, flags, run_query)

    return control.run_interruptibly(inspect)


def _describe(connection: Session, conninfo: Conninfo, flags: DumpFlags, read: QueryRunner) -> SourceDatabase:
    facts = server.inspect_server(connection)
    reject_own_database(conninfo, connection, facts, read)
    toolset = binaries.choose_toolset(facts.major, toolsets_for(facts.major))
    warnings = require_matches(connection, flags)
    try:
        missing = find_missing_rows(connection, flags, in_recovery=facts.in_recovery)
    except QueryFailed as error:
        missing = MissingRows()
        warnings.append(
            "Rows may be missing from the dump: the check for unlogged tables on a standby and for row "
            f"security failed. {error}"
        )
    warnings += missing.warnings()
    try:
        sizes, counted = table_sizes(connection, flags), True
    except QueryFailed as error:
        # The dump does not need the sizes.
        warnings.append(f"Progress was not estimated because table sizes could not be read. {error}")
        sizes, counted = {}, False
    return SourceDatabase(conninfo, facts, toolset, sizes, warnings, counted, missing)
