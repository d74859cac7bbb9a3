"""Find out whether a migration is slowed more by its round trips than by its size."""

from __future__ import annotations

import time
from contextlib import suppress

from jobs.databases.source import source_session
from jobs.migrate.dump_transfer import DumpPipe
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError

# A single pipe waits for the server several times for each table. From about these figures on, waiting in
# several streams at once saves more time than starting them takes.
MIN_TABLES = 50
MIN_ROUND_TRIP_SECONDS = 0.005
SAMPLES = 3  # A busy server can be slow to answer once.


def is_bound_by_latency(pipe: DumpPipe, target: Session) -> bool:
    """Return whether the source has many tables, and one of the two servers is far away."""
    if len(pipe.source.weights) < MIN_TABLES:
        return False

    def is_source_distant() -> bool:
        conninfo = pipe.source.conninfo
        with suppress(PgToolsError), source_session(conninfo, pipe.folder, pipe.application_name) as session:
            return _is_distant(session)
        return False

    return _is_distant(target) or pipe.control.run_interruptibly(is_source_distant)


def _is_distant(session: Session) -> bool:
    for _ in range(SAMPLES):
        started = time.monotonic()
        session.execute("SELECT 1")
        if time.monotonic() - started < MIN_ROUND_TRIP_SECONDS:
            return False
    return True
