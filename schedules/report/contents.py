"""The contents of a report."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from uuid import UUID

from jobs.models.history import DrillOutcome
from schedules.locks.status import Lock
from schedules.report.period import Period

RESULT_OF_DRILL: dict[str, str] = {
    DrillOutcome.PASSED: "passed",
    DrillOutcome.WITH_GAPS: "passed_with_gaps",
    DrillOutcome.FAILED: "failed",
}
INCONCLUSIVE = "inconclusive"  # The drill was cancelled or could not run, so it says nothing of the backup.
DRILL_RESULTS = (*RESULT_OF_DRILL.values(), INCONCLUSIVE)
DATABASE, REMOVED, SERVER = "database", "removed", "server"


@dataclass(frozen=True)
class Gap:
    """A stretch of time without a full backup."""

    since: datetime
    until: datetime

    @property
    def seconds(self) -> float:
        return (self.until - self.since).total_seconds()


@dataclass(frozen=True)
class Drill:
    id: UUID
    backup_id: UUID | None
    completed_at: datetime
    result: str
    restore_seconds: float | None

    @property
    def label(self) -> str:
        return self.result.replace("_", " ")


@dataclass
class Row:
    """The figures for a database, a removed database, or a server with point-in-time recovery.

    `partial`, `encrypted` and `offsite` count some of the `completed` runs. `drills` are oldest first.
    The locks are those at the time of the report, not of its period. `server_drills` summarizes the
    recovery drills of the database's server.
    """

    name: str
    owner: str
    kind: str
    completed: int = 0
    failed: int = 0
    cancelled: int = 0
    skipped: int = 0
    partial: int = 0
    encrypted: int = 0
    offsite: int = 0
    gap: Gap | None = None
    lock: Lock | None = None
    pitr_lock: Lock | None = None
    drills: list[Drill] = field(default_factory=list)
    server_drills: str = ""
    notes: list[str] = field(default_factory=list)

    @property
    def drill_counts(self) -> dict[str, int]:
        found = Counter(drill.result for drill in self.drills)
        return {result: found[result] for result in DRILL_RESULTS}

    @property
    def drill_summary(self) -> str:
        """The number of drills with each result, such as "4 passed, 1 failed"."""
        counts = self.drill_counts.items()
        return ", ".join(f"{count} {result.replace('_', ' ')}" for result, count in counts if count)

    @property
    def all_drills(self) -> str:
        """The drills of its dumps and of its server, such as "4 passed; whole server: 1 passed"."""
        parts = [self.drill_summary] if self.drills else []
        if self.server_drills:
            parts.append(f"whole server: {self.server_drills}")
        return "; ".join(parts)

    @property
    def slowest_restore(self) -> float | None:
        times = (drill.restore_seconds for drill in self.drills)
        return max((seconds for seconds in times if seconds is not None), default=None)


@dataclass(frozen=True)
class PeriodReport:
    """A report. `history_since` is set if the records of the period are incomplete before that time."""

    period: Period
    generated_at: datetime
    history_since: datetime | None
    rows: list[Row]
    notes: list[str]
