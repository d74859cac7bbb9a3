"""Checks that no job is lost, has two final statuses, or silently runs twice."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any
from uuid import UUID

import psycopg

from tests.chaos.flows.scene import Scene
from tests.chaos.watching import expired_runs

HISTORIES = ("backup_jobs", "restore_jobs", "migration_jobs")
FINAL = ("completed", "failed", "cancelled")
AGAIN = ("stalled", "handed_back", "retry")
# The events that may follow each event. A cancellation request may occur at any time.
NEXT = {
    "enqueued": {"claimed", "cancelled"},
    "claimed": {*AGAIN, *FINAL},
    "stalled": {"claimed", "failed", "cancelled"},
    "handed_back": {"claimed", "cancelled"},
    "retry": {"claimed", "cancelled"},
}


@dataclass
class Job:
    """The queue row, history rows and timeline of one job id."""

    queued: dict[str, Any] | None = None
    rows: list[dict[str, Any]] = field(default_factory=list)
    lines: list[tuple[str, str]] = field(default_factory=list)  # (event, detail)
    is_expired: bool = False  # An expired run keeps no timeline.


def jobs(session: psycopg.Connection[Any]) -> dict[UUID, Job]:
    found: dict[UUID, Job] = defaultdict(Job)
    columns = "id, status, last_error AS error, completed_at, schedule_id, user_id"
    for row in _rows(session, f"SELECT {columns} FROM job_queue"):
        found[row["id"]].queued = row
    for table in HISTORIES:
        for row in _rows(session, f"SELECT id, status, error, completed_at, user_id FROM {table}"):
            found[row["id"]].rows.append(row | {"table": table})
    for row in _rows(session, "SELECT job_id, event, detail FROM job_timeline ORDER BY id"):
        found[row["job_id"]].lines.append((row["event"], row["detail"]))
    for job_id in expired_runs(session):  # Read last, because a run may expire meanwhile.
        found[job_id].is_expired = True
    return found


def lost_or_undecided(scene: Scene, found: dict[UUID, Job]) -> Iterator[str]:
    """Check that each job has one history row and one final status on which all tables agree.

    Scheduled jobs may lack a history row, because retention deletes them.
    """
    for promised in scene.promised - found.keys():
        yield f"job {promised} was promised, and nothing knows of it"
    for name, job in found.items():
        if job.queued is None:
            yield f"job {name} is not in the queue any more"
            continue
        if not job.rows and name not in scene.forgotten and job.queued["schedule_id"] is None:
            yield f"job {name} has no history"
        if len(job.rows) > 1:
            yield f"job {name} has {len(job.rows)} histories"
        yield from _undecided(name, job, job.queued)


def _undecided(name: UUID, job: Job, queued: dict[str, Any]) -> Iterator[str]:
    verdicts = [event for event, _ in job.lines if event in FINAL]
    if verdicts != [queued["status"]] and not job.is_expired:
        yield f"job {name} is {queued['status']}, and its timeline has the verdicts {verdicts}"
    for row in [queued, *job.rows]:
        if row["completed_at"] is None:
            yield f"job {name} has no end"
        if (row["status"], row["user_id"]) != (queued["status"], queued["user_id"]):
            yield f"job {name} is {queued['status']} in the queue and {row['status']} in its history"
        if row["status"] != "completed" and not row["error"]:
            yield f"job {name} is {row['status']}, and nothing says why"
        if "Internal error in pgbr" in (row["error"] or ""):
            yield f"job {name}: {row['error']}"


def invalid_timelines(found: dict[UUID, Job]) -> Iterator[str]:
    """Check that each job's timeline is valid and gives a reason for every repeated run."""
    for name, job in found.items():
        if not job.is_expired and (problem := timeline_error(job.lines)):
            yield f"job {name}: {problem}: {[event for event, _ in job.lines]}"


def timeline_error(lines: Sequence[tuple[str, str]]) -> str:
    """Return why the (event, detail) pairs are not a valid timeline, or an empty string if they are."""
    events = [(event, detail) for event, detail in lines if event != "cancel_requested"]
    if not events or events[0][0] != "enqueued":
        return "it was never enqueued"
    for (before, _), (after, _) in pairwise(events):
        if after not in NEXT.get(before, ()):
            return f"{after} follows {before}"
    silent = [event for event, detail in events if event in AGAIN and not detail]
    return f"{silent[0]} without a reason" if silent else ""


def slots(scene: Scene, session: psycopg.Connection[Any]) -> Iterator[str]:
    """Check that each scheduled time that was made due has one job or a recorded skip."""
    rows = session.execute("SELECT schedule_id, slot FROM job_queue WHERE slot IS NOT NULL").fetchall()
    if len(rows) != len(set(rows)):
        yield "a slot has two jobs"
    left_out = session.execute("SELECT schedule_id, slot FROM backup_schedule_skips").fetchall()
    kept = {row[0] for row in session.execute("SELECT id FROM backup_schedules").fetchall()}
    for schedule, slot in scene.slots - {*rows} - {*left_out}:
        if schedule in kept:
            yield f"the schedule {schedule} was due at {slot}, and no backup was queued"


def _rows(session: psycopg.Connection[Any], query: str) -> list[dict[str, Any]]:
    cursor = session.execute(query.encode())
    names = [column.name for column in cursor.description or ()]
    return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]
