"""Preparing a recovered server's database for reading its rows."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import psycopg
from psycopg import sql

from jobs.pitr.recovery.replay import Recovered
from jobs.pitr.recovery.temporary_server import MISSING_LIBRARY
from jobs.runtime.programs import temporary_server_programs
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.servers.extensions import available_extensions

APPLICATION_NAME = "pgbr recovery"
EXTENSIONS = f"SELECT {name_bytes('extname')} FROM pg_catalog.pg_extension"  # noqa: S608
# TimescaleDB's compressed chunks can be read only with its library preloaded.
NOT_PRELOADED = 'extension "timescaledb" must be preloaded'
PREPARED = "SELECT gid FROM pg_catalog.pg_prepared_xacts WHERE database = pg_catalog.current_database()"


def with_extensions[Result](recovered: Recovered, name: str, read: Callable[[], Result]) -> Result:
    """Call `read` on the database `name`, and return its result.

    If it needs an extension's library, the server is restarted with programs that have it, which may be
    downloaded, and `read` is called again.
    """
    # Each database starts with the usual programs: those with extensions may lack ICU or lz4.
    recovered.use_programs(recovered.server.usual_programs)
    try:
        return read()
    except (PgToolsError, psycopg.Error) as error:
        needs_library = MISSING_LIBRARY.search(str(error)) or NOT_PRELOADED in str(error)
        if not needs_library or not _add_extensions(recovered, name):
            raise
    return read()


def roll_back_prepared(session: Session) -> None:
    """Roll back the database's prepared transactions, whose locks would block readers."""
    for (gid,) in session.execute(PREPARED).fetchall():
        text = gid.decode() if isinstance(gid, bytes) else gid
        session.execute(sql.SQL("ROLLBACK PREPARED {}").format(sql.Literal(text)))


def _add_extensions(recovered: Recovered, name: str) -> bool:
    """Switch to the programs that have most of a database's extensions. Return whether they are others."""
    server, previous = recovered.server, recovered.server.tools
    with recovered.login.replace_database(name).connect(server.folder, APPLICATION_NAME) as session:
        rows: list[Any] = session.execute(EXTENSIONS).fetchall()
    extensions = [decode_name(extension) for (extension,) in rows]
    programs = temporary_server_programs(server.major, server.account, extensions, only_dumps=True)
    if "timescaledb" in extensions and "timescaledb" in available_extensions(programs.tools):
        libraries = ",".join([*server.libraries, "timescaledb"])
        programs = replace(programs, options=(f"--shared_preload_libraries={libraries}",))
    recovered.use_programs(programs)
    return server.tools != previous or bool(programs.options)
