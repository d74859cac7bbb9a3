"""The state and the checks of a source that is a standby.

A standby that has lost its primary looks idle, and the messages that it receives may come from another
standby. Only times that the primary wrote into the WAL therefore extend a window, and never a clock.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import NamedTuple

from jobs.models.pitr import PitrServer
from jobs.pitr.source.source_facts import SourceFacts
from jobs.pitr.wal.wal_files import live_files, segment_bytes_of
from jobs.runtime.finding import Finding
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_utc

# The newest time in the WAL that a standby has replayed. The first is null until a transaction is replayed.
REPLAYED_UNTIL = "greatest(pg_last_xact_replay_timestamp(), (pg_control_checkpoint()).checkpoint_time)"
# Without pg_read_all_stats, the view shows only whether a WAL receiver is connected. A working one asks an
# idle primary for a message, and disconnects if none arrives within wal_receiver_timeout. The two times are
# equal until its first message.
RECEIVER = """
SELECT timeout > '0' AND last_msg_receipt_time < clock_timestamp() - timeout,
    CASE WHEN status = 'streaming' AND latest_end_lsn <= flushed_lsn
        AND last_msg_send_time <> last_msg_receipt_time
    THEN extract(epoch FROM clock_timestamp() - least(last_msg_send_time, last_msg_receipt_time))::float8 END
FROM pg_stat_wal_receiver, CAST(current_setting('wal_receiver_timeout') AS interval) AS timeout
"""
USE_PRIMARY = "or point the database's URL to the current primary."
DISCONNECTED = (
    "The server is a standby that is not streaming from a primary, so new commits do not reach pgbr. "
    f"Reconnect or promote it, {USE_PRIMARY}"
)
STALLED = (
    "The server is a standby whose replication has stalled: it is connected, but has received nothing for "
    f"longer than wal_receiver_timeout. New commits do not reach pgbr. Restart it, {USE_PRIMARY}"
)
UNCONFIRMED_ADVICE = (
    "Check pg_stat_replication on the primary. pgbr recognizes an idle primary if its role is a member of "
    "pg_read_all_stats, and the standby's wal_receiver_timeout is between 1s and 1min."
)


class Upstream(NamedTuple):
    """The state of a standby's own replication.

    `error` says why it certainly receives no WAL. `age` is the seconds since it last had all that its
    upstream server had sent, if that is known.
    """

    error: str = ""
    age: float | None = None


def read_upstream(conn: Session) -> Upstream:
    row = conn.execute(RECEIVER).fetchone()
    if row is None:
        return Upstream(DISCONNECTED)
    is_stalled, age = row
    return Upstream(STALLED) if is_stalled else Upstream(age=age)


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
        f"The standby has sent no commit since about {format_utc(since, seconds=True)}. Nothing is missing "
        "if the primary has been idle since. Otherwise its replication has stalled or is behind."
    )


def findings(facts: SourceFacts) -> Iterator[Finding]:
    """Yield the pre-flight findings that apply only to a standby."""
    if not facts.in_recovery:
        return
    yield Finding(
        "ok",
        "The server is a standby",
        "The recovery window ends at the last commit that it has received. If it follows another standby, "
        "monitor that one's replication yourself.",
    )
    if not facts.has_full_page_writes:
        yield Finding(
            "stop",
            "full_page_writes is off on the primary",
            "PostgreSQL then refuses base backups of a standby.",
            "As a PostgreSQL superuser on the primary, run one statement at a time: ALTER SYSTEM SET "
            "full_page_writes = on; SELECT pg_reload_conf(); CHECKPOINT; Then run CHECKPOINT on the standby.",
        )
    if not facts.has_receiver:
        yield Finding("warn", "The standby receives no WAL", DISCONNECTED)
    if not facts.reads_all_stats:
        yield Finding(
            "warn",
            f"The role {facts.role} cannot see the standby's replication",
            "pgbr then cannot tell an idle primary from stalled replication, and warns after a minute "
            "without a commit.",
            f"As a PostgreSQL superuser on the primary, run: GRANT pg_read_all_stats TO {facts.role};",
        )
    if int(facts.settings["recovery_min_apply_delay"]):
        yield Finding(
            "warn",
            "The standby applies WAL with a delay",
            "pgbr stores WAL as it arrives, but base backups and table names are as old as the delay.",
            "If possible, use a standby without recovery_min_apply_delay.",
        )
