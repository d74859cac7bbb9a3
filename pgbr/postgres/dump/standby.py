"""The state of a standby before a dump: how current it is, and whether a snapshot can be shared on it.

A dump of a standby that has fallen behind succeeds without the latest rows.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.known_bugs import has_standby_snapshot_bug
from pgbr.postgres.versions import connected_version
from pgbr.util.text import format_utc, iso_time

MANIFEST_KEY = "standby"
MAX_LAG_SECONDS = 60.0
# The last replayed commit is also old if the primary is idle, so a suspect standby is watched for this long.
WATCH_SECONDS, POLL_SECONDS = 1.0, 0.1
# Without pg_read_all_stats, pg_stat_wal_receiver shows only that a receiver is connected.
STATE = """
    SELECT pg_is_wal_replay_paused(), EXISTS (SELECT FROM pg_stat_wal_receiver),
        current_setting('recovery_min_apply_delay') <> '0',
        GREATEST(pg_last_wal_receive_lsn(), (SELECT latest_end_lsn FROM pg_stat_wal_receiver)) - '0/0',
        pg_last_wal_replay_lsn() - '0/0', extract(epoch FROM pg_last_xact_replay_timestamp())::float8,
        extract(epoch FROM clock_timestamp())::float8"""
# The state of the standby, and how to end it.
PROBLEMS = {
    "paused": ("whose replay was paused", "resume it with SELECT pg_wal_replay_resume()"),
    "disconnected": ("that was not streaming from a primary", "reconnect the standby"),
    "delayed": ("that delays its replay", "reset recovery_min_apply_delay"),
    "behind": ("that was far behind its primary", "let the standby catch up"),
}


@dataclass(frozen=True)
class Standby:
    """The state of a standby just before a dump.

    `replayed_at` is when the last replayed transaction committed, or None if there was none since the standby
    started. `problem` is a key of `PROBLEMS`, or "" if the standby was current.
    """

    replayed_at: datetime | None
    problem: str

    @classmethod
    def from_manifest(cls, manifest: Mapping[str, Any]) -> Standby | None:
        """Return the state that `as_manifest` recorded, ignoring what is malformed, or None for a primary."""
        entry = manifest.get(MANIFEST_KEY)
        if not isinstance(entry, dict):
            return None
        replayed_at, problem = None, str(entry.get("problem"))
        with suppress(ValueError, OverflowError):
            replayed_at = datetime.fromisoformat(str(entry.get("replayed_at"))).astimezone(UTC)
        return cls(replayed_at, problem if problem in PROBLEMS else "")

    def as_manifest(self) -> dict[str, Any]:
        replayed_at = iso_time(self.replayed_at)
        return {MANIFEST_KEY: {"replayed_at": replayed_at, "problem": self.problem or None}}

    def describe_replay(self) -> str:
        if self.replayed_at is None:
            return "It had replayed no transaction since it started."
        return f"Its last replayed transaction is from {format_utc(self.replayed_at, seconds=True)}."

    def warnings(self) -> list[str]:
        if not self.problem:
            return []
        state, remedy = PROBLEMS[self.problem]
        last = self.describe_replay()
        return [
            f"The source is a standby {state}, so the dump may lack recent changes. {last} For a current "
            f"dump, {remedy}, or dump from the primary."
        ]


class _State(NamedTuple):
    """WAL positions are in bytes, and times in seconds since the epoch."""

    paused: bool
    streaming: bool
    delays: bool
    received: int | None
    replayed: int | None
    replayed_at: float | None
    now: float

    @property
    def is_old(self) -> bool:
        return self.replayed_at is None or self.now - self.replayed_at > MAX_LAG_SECONDS


def can_share_snapshot(conn: Session) -> bool:
    """Return whether this session can export a snapshot without the risk of corrupting its server."""
    if not has_standby_snapshot_bug(connected_version(conn.info)):
        return True
    return conn.execute("SELECT pg_catalog.pg_is_in_recovery()").fetchone() == (False,)


def inspect_standby(conn: Session) -> Standby | None:
    """Return the state of a server in recovery, or None if it does not report one, as Aurora's readers do."""
    try:
        with read_only_transaction(conn):
            state, problem = _diagnose(conn)
        return Standby(datetime.fromtimestamp(state.replayed_at, UTC) if state.replayed_at else None, problem)
    except QueryFailed, TypeError, ValueError, OverflowError:  # The server is not trusted.
        return None


def _diagnose(conn: Session) -> tuple[_State, str]:
    first = last = _read_state(conn)
    if first.paused or not first.streaming:
        return first, "paused" if first.paused else "disconnected"
    deadline = time.monotonic() + WATCH_SECONDS

    def has_backlog() -> bool:
        return (last.replayed or 0) < (first.received or 0)

    while (last.is_old or (first.delays and has_backlog())) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        last = _read_state(conn)
    if first.delays and has_backlog():
        return last, "delayed"
    # Old commits that are still arriving show a backlog on the primary's side.
    is_behind = last.is_old and (has_backlog() or last.replayed_at != first.replayed_at)
    return last, "behind" if is_behind else ""


def _read_state(conn: Session) -> _State:
    return _State(*conn.execute(STATE).fetchone() or ())
