"""The situations that a user can be in, and a proposed way out of one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from django.db.models import TextChoices

from jobs.alarms.incidents import Incident
from jobs.models import BackupJob, RecoveryPoint
from jobs.repair.orders.source import NOW
from pgbr.util.text import format_utc

REPLACES = "Replace the database, which ends its connections. The current one is kept for Undo."


class Situation(TextChoices):
    ROWS = "rows", "Rows were deleted or changed"
    TABLE = "table", "A table was dropped or emptied"
    DATABASE = "database", "The whole database is broken"
    SERVER = "server", "The server is lost"
    COPY = "copy", "I want a copy"


@dataclass(frozen=True)
class Step:
    """A transaction of a burst. `id` may be that of its recovery point."""

    id: str
    time: datetime
    effect: str

    @property
    def just_before(self) -> datetime:
        return self.time - timedelta(microseconds=1)


@dataclass(frozen=True)
class Proposal:
    """A job that gets data back, described in sentences whose times are in UTC.

    Its source is `backup`, or the WAL at `point`, at `transaction` or at `time`, which is as a user would
    type it. `until` is the time up to which the source has every commit, if that is known. An empty `mode` is
    left to the pre-flight check. A "search" is no job, but finds the transaction to revert.
    `period_end` makes a repair that of a period, and is "now", a backup's ID or a time. `is_guess` says that
    normal use can explain the change that it takes back, so it must not be recommended. `may_reuse_keys` says
    that new rows can take the keys of those that it brings back. `is_one_of_several` says that another
    change is as likely to be the mistake. The user can go back to just before any of the `steps` instead.
    `incident` is the ID of the incident that it takes back, and it `is_part` if it leaves most of that.
    """

    job: Literal["repair", "recovery", "restore", "migration", "search"]
    title: str
    method: str
    loss: str
    until: datetime | None = None
    warnings: Sequence[str] = ()
    backup: BackupJob | None = None
    point: RecoveryPoint | None = None
    transaction: str = ""
    time: str = ""
    mode: str = ""
    tables: Sequence[str] = ()
    columns: Sequence[str] = ()
    period_end: str | datetime = ""
    is_guess: bool = False
    may_reuse_keys: bool = False
    is_one_of_several: bool = False
    steps: Sequence[Step] = ()
    incident: str = ""
    is_part: bool = False

    def can_replace(self, other: Proposal) -> bool:
        """Return whether this is another way to take back the same mistake."""
        if self.is_guess or self.is_part or self.incident != other.incident:
            return False
        if self.incident:
            return True
        is_not_later = bool(self.until and other.until and self.until <= other.until)
        return is_not_later and set(self.tables) == set(other.tables)

    @property
    def can_preview(self) -> bool:
        """Whether it is a repair that leaves nothing to enter, such as a name or the end of its period."""
        if self.job != "repair" or (self.period_end == NOW and not self.backup):
            return False
        return bool(self.transaction or self.tables) and all(self.columns)


def situation_of(incident: Incident) -> Situation:
    if incident.may_reuse_keys:
        return Situation.TABLE
    return Situation.ROWS if incident.transaction else Situation.DATABASE


def clock(moment: datetime) -> str:
    """Format a time, rounded down to a second so that a loss is never understated."""
    return format_utc(moment, seconds=True)
