"""Asking the server how far a dump has read its current tables."""

from __future__ import annotations

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_rows

FIRST_VERSION = 140000  # with pg_stat_progress_copy
# Both totals are estimates. reltuples misses the rows since the last ANALYZE, and the statistics are empty
# on a standby and after a crash. The table's size is not used, because reading it waits behind ALTER TABLE.
COPIED_ROWS = f"""
SELECT {name_bytes("n.nspname || '.' || c.relname")}, p.tuples_processed,
    GREATEST(c.reltuples::bigint, pg_stat_get_live_tuples(c.oid))
FROM pg_stat_progress_copy p
JOIN pg_stat_activity a USING (pid)
JOIN pg_class c ON c.oid = p.relid
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE a.application_name = %s AND p.datname = current_database() AND p.command = 'COPY TO'
"""  # noqa: S608  # Only constants are interpolated.


def copied_fractions(session: Session, application_name: str) -> dict[str, float]:
    """Return the fraction of its rows that the named sessions have read, for each "schema.table" in progress.

    A table is left out if its number of rows is unknown or has proved too low. Raise `QueryFailed`.
    """
    if session.info.server_version < FIRST_VERSION:
        return {}
    fractions = {}
    # Only the role that logged in sees the progress of its other sessions.
    rows = read_rows(session, COPIED_ROWS, [application_name], lock_seconds=1, setup="SET LOCAL ROLE NONE")
    for table, copied, expected in rows:
        if 0 < copied <= expected:
            fractions[decode_name(table)] = copied / expected
    return fractions
