"""A server's state, recovery points and jobs, prepared for display."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property

from django.db.models import Q
from django.urls import reverse
from django.utils import timezone
from django.utils.safestring import SafeString

from dashboard.health import pitr_kinds
from dashboard.health.pitr_problems import problems_of
from dashboard.health.problems import Problem
from dashboard.pages.common import formats
from dashboard.pages.pitr.chart import Event, WindowChart, window_chart
from dashboard.pages.pitr.transactions import TransactionRow
from dashboard.pages.restore.selected_tables import job_title
from jobs.kinds import ROW_HISTORY
from jobs.models import BackupJob, PitrServer, QueuedJob, RecoveryPoint, RestoreJob
from jobs.models.base import Queue
from jobs.models.history import BASE_BACKUPS
from jobs.models.queue import QueueStatus
from jobs.pitr.base_backup.lineage import kind_of
from jobs.pitr.drill_state import is_tested
from jobs.pitr.monitoring.commit_counts import activity
from jobs.pitr.servers import older_servers, unfinished_jobs
from jobs.pitr.unsafe_incrementals import flaws_of
from jobs.pitr.windows import (
    Chain,
    UnsafePeriod,
    Window,
    chains_of,
    is_recoverable,
    merged_windows,
    unsafe_periods,
)
from jobs.queue.history import without_history

BUCKETS = 96
MIN_PERIOD = timedelta(seconds=BUCKETS)
PERIODS = {
    "hour": ("Last hour", timedelta(hours=1)),
    "day": ("Last 24 hours", timedelta(days=1)),
    "all": ("All", None),
}
MAX_JOBS = 5  # of each kind


@dataclass(frozen=True)
class PointRow:
    """A recovery point and the URL of its recovery form, which is empty if no window contains it."""

    point: RecoveryPoint
    url: str


@dataclass(frozen=True)
class JobRow:
    row: BackupJob | RestoreJob | QueuedJob
    title: str
    badge: SafeString | str
    error: str = ""
    note: str = ""

    @property
    def url(self) -> str:
        return self.row.kind.url(self.row.pk)


class ServerView:
    """One server's details for the pages. Each part is read only when a template needs it."""

    def __init__(self, server: PitrServer) -> None:
        self.server = server

    @cached_property
    def chains(self) -> list[Chain]:
        return chains_of(self.server)

    @cached_property
    def windows(self) -> list[Window]:
        return merged_windows(self.chains)

    @cached_property
    def unsafe_periods(self) -> list[UnsafePeriod]:
        return unsafe_periods(self.chains)

    @cached_property
    def problems(self) -> list[Problem]:
        return problems_of(self.server)

    @property
    def is_untested(self) -> bool:
        return bool(self.windows) and not is_tested(self.server, self.chains)

    @property
    def latest(self) -> datetime | None:
        return max((window.end for window in self.windows), default=None)

    @property
    def recover_url(self) -> str:
        return reverse("pitr-recover", args=[self.server.pk])

    @property
    def badge(self) -> SafeString:
        if self.server.is_being_deleted:
            return formats.status("deleting", "being deleted")
        if not self.server.enabled:
            return formats.status("warning" if self.problems else "cancelled", "disabled")
        if any(problem.kind is pitr_kinds.NOT_STREAMING for problem in self.problems):
            return formats.status("failed", "not streaming")
        if self.problems:
            return formats.status("warning", "needs attention")
        return formats.status("good", "streaming") if self.windows else formats.status("running", "starting")

    @cached_property
    def older(self) -> list[ServerView]:
        return [ServerView(each) for each in older_servers(self.server)]

    def rows(self, points: Iterable[RecoveryPoint]) -> list[PointRow]:
        return [PointRow(point, self._form_url(point)) for point in points]

    def chart(
        self, period: str, rows: Iterable[PointRow], transactions: Iterable[TransactionRow] = ()
    ) -> WindowChart | None:
        """Return the chart of one of `PERIODS`, or None if there is no window."""
        if self.latest is None:
            return None
        # Streaming is always a few seconds behind, which is not worth drawing as a gap.
        stopped = any(
            problem.kind in (pitr_kinds.NOT_STREAMING, pitr_kinds.GAP, pitr_kinds.NO_WINDOW)
            for problem in self.problems
        )
        end = self.latest
        if stopped:
            end = max(end, timezone.now())
        _, length = PERIODS[period]
        if length is None:
            oldest = min(window.start for window in self.windows)
            length = max(end - oldest, MIN_PERIOD)
        commits = activity(self.server, end - length, end, BUCKETS, self.windows)
        events: list[Event] = []
        for row in rows:
            events.append(Event(row.point.time, str(row.point), row.url))
        for transaction in transactions:
            events.append(transaction.event)
        spans = [(window.start, window.end) for window in self.windows]
        return window_chart((end - length, end), spans, commits, events)

    def jobs(self) -> list[JobRow]:
        """Return the latest base backups, recoveries and drills, newest first."""
        found = [*self._queued_base_backups(), *self._base_backups(), *self._recoveries()]
        return sorted(found, key=lambda job: job.row.created_at, reverse=True)

    def _form_url(self, point: RecoveryPoint) -> str:
        return f"{self.recover_url}?before={point.public_id}" if is_recoverable(self.chains, point) else ""

    def _queued_base_backups(self) -> Iterator[JobRow]:
        """Yield the jobs without a history row. Recoveries and drills have theirs from the start."""
        jobs = unfinished_jobs(self.server).filter(queue=Queue.BACKUP)
        for job in without_history(jobs, Queue.BACKUP)[:MAX_JOBS]:
            yield JobRow(job, job.kind.title, formats.status("pending"))

    def _base_backups(self) -> Iterator[JobRow]:
        rows = BackupJob.objects.filter(BASE_BACKUPS, database_name=self.server.name, trashed_at=None)
        ours = Q(base__server=self.server) | Q(base=None, created_at__gte=self.server.created_at)
        queued = unfinished_jobs(self.server).filter(status=QueueStatus.PENDING)
        waiting = dict(queued.values_list("id", "last_error"))
        flaws = flaws_of(self.server)
        for row in rows.filter(ours).select_related("base").defer("log").order_by("-created_at")[:MAX_JOBS]:
            kind = kind_of(row.base) if hasattr(row, "base") else {}
            facts = ", ".join(filter(None, (kind.get("kind"), formats.size(row.size) if row.size else "")))
            title = f"{row.kind.title} ({facts})" if facts else row.kind.title
            note = kind.get("full_because") or waiting.get(row.pk) or ""
            if flaw := flaws.get(row.pk):
                note = f"It is unsafe: {flaw.reason}."
            yield JobRow(row, title, formats.outcome(row), row.error or "", note)

    def _recoveries(self) -> Iterator[JobRow]:
        rows = RestoreJob.objects.filter(
            created_at__gte=self.server.created_at, recovery__server_id=str(self.server.pk)
        ).exclude(kind=ROW_HISTORY)
        for row in rows.defer("log").order_by("-created_at")[:MAX_JOBS]:
            badge = formats.proof(row.proof) if row.proof else formats.outcome(row)
            title = job_title(row.kind, row.flags, row.target_name) if row.kind.writes else row.kind.title
            yield JobRow(row, title, badge, row.error or "")
