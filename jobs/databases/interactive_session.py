"""Sessions on a user's server for web requests and commands."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from jobs.databases import source
from jobs.host import scratch
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed
from jobs.processors.request_limits import CONNECT_SECONDS

MAX_SESSION_SECONDS = 60.0


@contextmanager
def interactive_session(conninfo: Conninfo) -> Iterator[psycopg.Connection[tuple[object, ...]]]:
    """Yield a connection to a user's server, which must not be behind a transaction pooler.

    The connection is cut off after `MAX_SESSION_SECONDS`, because a user is waiting and only a few such
    connections can be open concurrently. Raise `PgToolsError` on failure.
    """
    try:
        with (
            scratch.temporary_folder("session") as folder,
            source.source_session(
                conninfo, folder, "pgbr", seconds=MAX_SESSION_SECONDS, patience=CONNECT_SECONDS
            ) as found,
        ):
            yield found
    except OSError as error:
        raise ConnectionFailed(scratch.error_message(error)) from error
