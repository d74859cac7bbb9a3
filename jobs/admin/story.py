"""A job's timeline for display: its events, who cancelled it, and whether it lacks a worker."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from uuid import UUID

from jobs.admin import formats
from jobs.models import HistoryRow, QueuedJob, TimelineLine, WorkerProcess
from jobs.models.activity import TimelineEvent
from jobs.worker.registry import fresh

ASKED = (TimelineEvent.CANCEL_REQUESTED, TimelineEvent.CANCELLED)
# The start of a worker's cancellation message. The worker does not know who cancelled the job.
PLAIN = "Cancelled."


@dataclass(frozen=True)
class Step:
    """A timeline event. `passed` is the formatted time since the previous one, or "" for the first."""

    line: TimelineLine
    passed: str


def steps(job_id: UUID) -> list[Step]:
    lines = list(TimelineLine.objects.filter(job_id=job_id))
    found = [Step(line, "") for line in lines[:1]]
    for before, line in pairwise(lines):
        found.append(Step(line, formats.duration((line.at - before.at).total_seconds())))
    return found


def ending(row: HistoryRow, told: list[Step]) -> str:
    """Describe a job's cancellation, including who requested it if known. Return "" for other jobs."""
    if row.status != "cancelled":
        return ""
    said = row.error or PLAIN
    if not said.startswith(PLAIN):
        return said
    asked = (step.line.detail for step in told if step.line.event in ASKED)
    return next((words for words in asked if words and words != said), PLAIN) + said.removeprefix(PLAIN)


def nobody_takes(job: QueuedJob | None) -> bool:
    """Return whether the job is queued and no live worker serves its queue."""
    if job is None or job.status != "pending":
        return False
    alive = WorkerProcess.objects.filter(fresh(), stopping=False, role=job.queue)
    return not alive.exists()
