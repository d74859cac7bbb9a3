"""The kinds of problems of a server's point-in-time recovery."""

from __future__ import annotations

from dashboard.health.problem_kinds import Notice, ProblemKind, Severity
from jobs.models.notification import EventKind

BAD = Severity.BAD
WARN = Severity.WARN
PITR_KINDS: list[ProblemKind] = []


def _add(
    key: str, level: Severity, one: str, many: str, resolved: str = "", *, reminds: bool = True
) -> ProblemKind:
    """Add a kind. A failed job needs no `resolved`, because it is notified from the queue instead."""
    notice = Notice(f"pitr {key}", EventKind.FAILED, resolved, reminds=reminds) if resolved else None
    remedy = "Each server's page gives the cause and the fix."
    kind = ProblemKind(f"pitr_{key}", level, one, f"servers {many}", remedy, "The server {name}", notice, "")
    PITR_KINDS.append(kind)
    return kind


NOT_STREAMING = _add(
    "not_streaming", BAD, "is not streaming WAL", "are not streaming WAL",
    "{noun} no longer has a streaming problem",
)  # fmt: skip
GAP = _add(
    "gap", BAD, "has a gap in its WAL", "have gaps in their WAL",
    "The alert about a gap in the WAL of {name} has ended",
)  # fmt: skip
NO_WINDOW = _add(
    "no_window", BAD, "has no current recovery window", "have no current recovery window",
    "{noun} no longer lacks a recovery window",
)  # fmt: skip
BASE_BACKUP_FAILED = _add("base_backup_failed", BAD, "has a failed base backup", "have failed base backups")
BROKEN_CHAIN = _add(
    "broken_chain", WARN, "has lost a base backup that incrementals build on",
    "have lost base backups that incrementals build on", "{noun} no longer has unusable incrementals",
)  # fmt: skip
INCREMENTALS_SKIPPED = _add(
    "incrementals_skipped", WARN, "needs a PostgreSQL update for incrementals",
    "need a PostgreSQL update for incrementals", "{noun} no longer has an alert about skipped incrementals",
    reminds=False,
)  # fmt: skip
INCREMENTALS_STOPPED = _add(
    "incrementals_stopped", WARN, "takes no incrementals since a failed drill",
    "take no incrementals since a failed drill",
)  # fmt: skip
SECOND_COPY = _add(
    "second_copy", BAD, "lacks a second copy of its recovery data",
    "lack a second copy of their recovery data", "{noun} no longer lacks a second copy",
)  # fmt: skip
DRILL_FAILED = _add(
    "drill_failed", BAD, "did not pass its last recovery drill", "did not pass their last recovery drill"
)
ROWS_UNREADABLE = _add(
    "rows_unreadable", BAD, "has rows that a history cannot read", "have rows that a history cannot read",
    "{noun} no longer has unreadable rows",
)  # fmt: skip
WAL_RETAINED = _add(
    "wal_retained", WARN, "is retaining a lot of WAL", "are retaining a lot of WAL",
    "{noun} is no longer retaining a lot of WAL",
)  # fmt: skip
UNLIMITED_WAL = _add(
    "unlimited_wal", BAD, "does not limit the WAL that its slot keeps",
    "do not limit the WAL that their slots keep", "{noun} no longer has an alert about unlimited WAL",
)  # fmt: skip
SLOT_LEFT = _add(
    "slot_left", WARN, "may still have a replication slot", "may still have a replication slot",
    "{noun} no longer has an unused replication slot",
)  # fmt: skip
SLOT_ELSEWHERE = _add(
    "slot_elsewhere", WARN, "may have a replication slot on a host that is not streamed",
    "may have replication slots on hosts that are not streamed",
    "{noun} no longer has an alert about a slot on another host",
)  # fmt: skip
SLOT_DROPPED = _add(
    "slot_dropped", WARN, "keeps losing its replication slot", "keep losing their replication slots",
    "{noun} no longer keeps losing its replication slot",
)  # fmt: skip
STANDBY = _add(
    "standby", WARN, "is a standby that may be behind its primary",
    "are standbys that may be behind their primaries", "{noun} no longer has an alert about a standby",
)  # fmt: skip
DATABASE_MOVED = _add(
    "database_moved", BAD, "no longer protects a database that has moved",
    "no longer protect databases that have moved",
    "{noun} no longer has an alert about a database that has moved",
)  # fmt: skip
MISSING_FEATURE = _add(
    "missing_feature", BAD, "needs another build of PostgreSQL for recoveries",
    "need another build of PostgreSQL for recoveries", "{noun} no longer needs another build of PostgreSQL",
)  # fmt: skip
MISSING_LIBRARY = _add(
    "missing_library", BAD, "needs a preloaded library for recoveries",
    "need a preloaded library for recoveries", "{noun} no longer lacks a preloaded library",
)  # fmt: skip
