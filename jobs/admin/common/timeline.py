"""A job's timeline for display: its events, who cancelled it, and whether it lacks a worker."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from uuid import UUID

from jobs.admin.common import formats
from jobs.health.problems import live_workers
from jobs.models import HistoryRow, QueuedJob, TimelineLine
from jobs.models.activity import TimelineEvent

CANCEL_EVENTS = (TimelineEvent.CANCEL_REQUESTED, TimelineEvent.CANCELLED)
# The start of a worker's cancellation message. The worker does not know who cancelled the job.
CANCELLED_PREFIX = "Cancelled."


@dataclass(frozen=True)
class TimelineStep:
    """A timeline event. `passed` is the formatted time since the previous one, or "" for the first."""

    line: TimelineLine
    passed: str


def timeline_steps(job_id: UUID) -> list[TimelineStep]:
    lines = list(TimelineLine.objects.filter(job_id=job_id))
    found = [TimelineStep(line, "") for line in lines[:1]]
    for before, line in pairwise(lines):
        found.append(TimelineStep(line, formats.duration((line.at - before.at).total_seconds())))
    return found


def describe_cancellation(row: HistoryRow, steps: list[TimelineStep]) -> str:
    """Describe a job's cancellation, including who requested it if known. Return "" for other jobs."""
    if row.status != "cancelled":
        return ""
    message = row.error or CANCELLED_PREFIX
    if not message.startswith(CANCELLED_PREFIX):
        return message
    asked = (step.line.detail for step in steps if step.line.event in CANCEL_EVENTS)
    return next(
        (words for words in asked if words and words != message), CANCELLED_PREFIX
    ) + message.removeprefix(CANCELLED_PREFIX)


def lacks_worker(job: QueuedJob | None) -> bool:
    """Return whether the job is queued and no live worker serves its queue."""
    if job is None or job.status != "pending":
        return False
    return not live_workers(job.queue).exists()
