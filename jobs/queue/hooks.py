"""The few calls that go from `jobs` up to the layers above it.

`dashboard.wiring.hooks` implements them, and is installed when Django starts.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Protocol
from uuid import UUID

from django.contrib.auth.models import User

from jobs.models import BackupJob, HistoryRow
from jobs.queue.job import Job


@dataclass(frozen=True)
class Sequel:
    """The result of a scheduled backup's transient failure: a `note` for its error and any re-run's time."""

    note: str = ""
    rerun_at: datetime | None = None


class Hooks(Protocol):
    def after_transient_failure(self, job: Job) -> Sequel:
        """Decide what follows a scheduled backup's transient failure."""

    def may_give_way(self, job: Job) -> bool:
        """Return whether a backup may fail, so that the sessions that wait for it can continue."""

    def after_unpin(self, backup: BackupJob) -> None:
        """Move the copies that only a pin or an anomaly alert has kept to the trash."""

    def before_channel_change(self) -> None:
        """Enqueue the notifications that are due under the channels' present settings."""

    def rerun(self, row: HistoryRow, by: User) -> UUID:
        """Enqueue a job like a finished one, and return its id."""


installed: Hooks
