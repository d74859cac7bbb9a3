"""Inspection of the source database before a dump: server details, client tools and tables."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import psycopg
from django.conf import settings

from jobs.pgtools import binaries, pooler, server
from jobs.pgtools.asking import trust_no_names
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import QueryFailed
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.hints import login_message
from jobs.pgtools.limit import Limit, hang_up
from jobs.pgtools.mask import mask
from jobs.pgtools.missing_rows import MissingRows, find_missing_rows
from jobs.pgtools.server import ServerFacts
from jobs.pgtools.sessions import end_sessions
from jobs.pgtools.tables import require_matches, tables
from jobs.pgtools.toolset import Toolset
from jobs.processors.control import Control
from jobs.processors.own import Read, refuse_own

LONGEST_SECONDS = 900.0  # total for all queries before a dump


@dataclass(frozen=True)
class Source:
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


def toolsets() -> list[Toolset]:
    """Return all sets of PostgreSQL client tools installed on this host."""
    return binaries.discover([Path(folder) for folder in settings.PGBR_PG_BIN], settings.PGTOOLS_FOLDER)


def toolsets_for(major: int, compression: str = "none") -> list[Toolset]:
    """Return all client tools, after installing some if none fit. Raises `NoClientTools`."""
    return binaries.provide(major, toolsets(), settings.PGTOOLS_FOLDER, compression)


@contextmanager
def session(
    conninfo: Conninfo,
    folder: Path,
    application_name: str,
    *,
    seconds: float = LONGEST_SECONDS,
    patience: int | None = None,
) -> Iterator[psycopg.Connection[tuple[object, ...]]]:
    """Open a connection that no pooler shares with other clients, and yield it.

    `folder` holds the files that libpq reads. The connection is cut off after `seconds`. Connecting times out
    after about `patience` seconds, or as the URL specifies if that is None.

    Raise `ConnectionFailed`, `PoolerDetected`, or `QueryFailed` if the connection fails while in use.
    """

    patient = conninfo if patience is None else conninfo.impatient(patience)

    def connect() -> psycopg.Connection[tuple[object, ...]]:
        opened = patient.connect(folder, application_name)
        limit.watch(opened)
        return opened

    with Limit(seconds) as limit:
        try:
            with connect() as connection:
                pooler.refuse_pooler(connection, connect)
                trust_no_names(connection)
                yield connection
        except (psycopg.Error, QueryFailed) as error:
            if not limit.over and isinstance(error, QueryFailed):
                raise
            reason = login_message(mask(str(error), conninfo.secrets))
        else:
            return
    if limit.over:
        reason = limit.reason
    raise QueryFailed(f'Asking {conninfo.host_label} about database "{conninfo.dbname}" failed: {reason}')


def examine(
    conninfo: Conninfo,
    flags: DumpFlags,
    folder: Path,
    application_name: str,
    control: Control,
    *,
    spare: Collection[int] = (),
    read: Read | None = None,
) -> Source:
    """Connect to the source database, and return what a dump needs to know about it.

    This also terminates sessions left by an earlier run of the job: all that use `application_name`, except
    the pids in `spare`. `read` runs queries on the metadata database from another thread, and defaults to the
    jobs' shared connection.

    Raise `PgToolsError` for a failed login, a pooler, client tools that are too old, a pattern that matches
    nothing, or the metadata database when its owner is not a superuser. Raise `Stopped` as soon as a stop is
    requested, even if the server is unresponsive.
    """
    asks = read or control.patiently
    return control.interruptibly(
        lambda: _examine(conninfo, flags, folder, application_name, control, spare, asks)
    )


def _examine(
    conninfo: Conninfo,
    flags: DumpFlags,
    folder: Path,
    application_name: str,
    control: Control,
    spare: Collection[int],
    read: Read,
) -> Source:
    with (
        session(conninfo, folder, application_name) as connection,
        control.killing(partial(hang_up, connection)),
    ):
        end_sessions(connection, application_name, control.confirm, spare=spare)
        facts = server.inspect(connection)
        refuse_own(conninfo, connection, facts, read)
        toolset = binaries.choose(facts.major, toolsets_for(facts.major))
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
            return Source(conninfo, facts, toolset, tables(connection, flags), warnings, missing_rows=missing)
        except QueryFailed as error:
            # The dump does not need the sizes. Tables with names that are not valid UTF-8 can be dumped, but
            # not queried here.
            warnings.append(f"How far the backup was could not be told. {error}")
            return Source(conninfo, facts, toolset, {}, warnings, counted=False, missing_rows=missing)
