"""The state of a source that has become a standby, as the old primary does in a switchover.

A standby cannot prove that it is current. An idle primary looks the same as replication that has stalled,
and the messages that it receives may come from another standby. Only the times of stored commits are certain.
"""

from __future__ import annotations

from datetime import datetime

from jobs.models.pitr import PitrServer
from jobs.pgtools.connection.session import Session
from jobs.pitr.wal_files import live_files, segment_bytes_of
from jobs.util.text import format_utc

# Without pg_read_all_stats, the view shows only whether a WAL receiver is connected. A working one asks an
# idle primary for a message, and disconnects if none arrives within wal_receiver_timeout.
RECEIVER = """
SELECT timeout > '0' AND last_msg_receipt_time < clock_timestamp() - timeout
FROM pg_stat_wal_receiver, CAST(current_setting('wal_receiver_timeout') AS interval) AS timeout
"""
USE_PRIMARY = "Point the database's URL to the current primary"
DISCONNECTED = (
    "The server is a standby that is not streaming from a primary, so new commits do not reach pgbr. "
    f"{USE_PRIMARY}, or reconnect the standby."
)
STALLED = (
    "The server is a standby whose replication has stalled: it is connected, but has received nothing for "
    f"longer than wal_receiver_timeout. New commits do not reach pgbr. {USE_PRIMARY}, or restart the standby."
)
UNCONFIRMED_ADVICE = (
    f"{USE_PRIMARY}. Until then, pg_stat_replication on the primary shows whether the standby is behind."
)


def replication_error(conn: Session) -> str:
    """Return why a standby certainly receives no WAL, or "" if it may."""
    row = conn.execute(RECEIVER).fetchone()
    if row is None:
        return DISCONNECTED
    return STALLED if row[0] else ""


def stored_until(server: PitrServer) -> datetime | None:
    """Return the time up to which the stored WAL is known to be complete.

    It is no later than the upload, in case the primary's clock is ahead.
    """
    newest = live_files(server).exclude(complete_until=None).order_by("-timeline", "-start_lsn").first()
    return min(newest.complete_until, newest.created_at) if newest and newest.complete_until else None


def unconfirmed(server: PitrServer, since: datetime) -> str | None:
    """Explain a lag that began at `since`, if pgbr has stored what a connected standby has received."""
    if not server.is_standby or (server.lag_bytes or 0) >= segment_bytes_of(server):
        return None
    return (
        "The URL leads to a standby. The recovery window ends at the last commit that it has sent, around "
        f"{format_utc(since, seconds=True)}. Nothing is missing if the primary has been idle "
        "since. Otherwise its replication has stalled or is behind. pgbr cannot tell which from a standby."
    )
