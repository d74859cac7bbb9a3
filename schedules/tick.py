"""The scheduler tick, which enqueues due runs and sets their next run times in one transaction.

An advisory lock lets only one worker tick at a time, and a unique key on the slot is the fallback against
duplicates. Each batch is a separate transaction. After a few seconds the tick pauses for the other tasks of
its thread, such as the heartbeat, and then continues.

A slower upkeep task accompanies it. `repair_next_runs` corrects a `next_run_at` that is too late, which the
tick would never notice: a clock that briefly ran ahead skips every run until that time, and new time zone
rules can move a run earlier.

A slot is a scheduled run time. All times come from the database clock.
"""

from __future__ import annotations

import json
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import lru_cache
from uuid import UUID

from django.conf import settings
from django.db import transaction
from django.db.models import Q, QuerySet
from django.db.utils import OperationalError

from jobs.backup.enqueue import primary_storage
from jobs.metadata.lease import Unfinished
from jobs.metadata.locks import is_lock_timeout, lock_timeout
from jobs.metadata.sql import execute, fetch_rows, sanitize_text
from jobs.models import QueuedJob, Storage
from jobs.queue.cancel import cancel_reruns
from jobs.services import ServiceError, enqueue_many, plan_backup
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.util.text import format_utc
from schedules import cron
from schedules.models import Schedule, ScheduleStorage
from schedules.spec import encryption_recipients

# A run that is later than this counts as missed. Workers tick every 30 seconds.
MISSED_AFTER = timedelta(minutes=5)
LOCK_KEY = 0x70676272_7469636B  # The bytes of "pgbrtick".
BATCH = 500
TIMING_FIELDS = ("id", "cron_expression", "timezone", "next_run_at")
LOADED_FIELDS = (
    "id", "user_id", "database__id", "database__user_id", "database__name", "cron_expression", "timezone",
    "name", "flags", "next_run_at", "skip_missed", "overlap", "broken", "seal_to",
    # For the concurrency limit:
    "database__max_parallel", "database__sealed_url", "database__sslmode", "database__ca_certificate",
    "database__client_certificate", "database__sealed_client_key", "database__user__is_superuser",
    "database__ssh", "database__ssh_host_key", "database__sealed_ssh_key",
)  # fmt: skip

CLOCK = "SELECT clock_timestamp() AS now"

# Run this on its own as the first statement of the transaction, so that later statements see everything the
# previous tick wrote. The lock is released with the transaction, even if this process dies.
TRY_TICK_LOCK = "SELECT pg_try_advisory_xact_lock(%(key)s) AS got, statement_timestamp() AS now"

UNFINISHED_JOBS = """
SELECT DISTINCT ON (schedule_id) schedule_id, id, status
FROM job_queue
WHERE schedule_id = ANY(%(schedules)s) AND status IN ('pending', 'active')
ORDER BY schedule_id, created_at DESC
"""

# A slot that has a job is never recorded as skipped, whatever happened to the job. The backup's row is locked
# until the commit so that it cannot be deleted meanwhile. If that row is already locked, the skip is recorded
# without the link.
RECORD_SKIPS = """
INSERT INTO backup_schedule_skips (schedule_id, first_slot, slot, reason, backup_id)
SELECT skip.schedule_id, skip.first_slot, skip.slot, skip.reason,
       (SELECT id FROM backup_jobs WHERE id = skip.backup_id FOR KEY SHARE SKIP LOCKED)
FROM jsonb_to_recordset(%(skips)s::jsonb)
    AS skip (schedule_id uuid, first_slot timestamptz, slot timestamptz, reason text, backup_id uuid)
WHERE NOT EXISTS (
        SELECT FROM job_queue AS job WHERE job.schedule_id = skip.schedule_id AND job.slot = skip.slot
    )
    AND NOT EXISTS (
        SELECT FROM backup_jobs AS run WHERE run.schedule_id = skip.schedule_id AND run.slot = skip.slot
    )
ON CONFLICT (schedule_id, slot) DO NOTHING
"""

# Save the tick's results to the rows it has locked. A NULL next_run_at leaves the column unchanged. A row
# that is still broken for the same reason is not rewritten on every tick.
SAVE_TICK_RESULTS = """
UPDATE backup_schedules AS schedule
SET next_run_at = COALESCE(results.next_run_at, schedule.next_run_at),
    last_slot = COALESCE(results.slot, schedule.last_slot),
    broken = results.broken
FROM jsonb_to_recordset(%(results)s::jsonb)
    AS results (id uuid, next_run_at timestamptz, slot timestamptz, broken text)
WHERE schedule.id = results.id
    AND (results.next_run_at IS NOT NULL OR schedule.broken IS DISTINCT FROM results.broken)
"""

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class TickDecision:
    """The scheduler tick's decision for one schedule.

    `next_run_at` is None to leave it unchanged. For a due `slot`, either `job` is the job to enqueue or
    `skip_reason` says why it is skipped. `blocked_by` is the id of the unfinished job that caused the skip.
    `missed` has the first and last of the earlier runs that are not caught up. `broken` is the error that
    keeps the schedule from running at all.
    """

    schedule_id: UUID
    next_run_at: datetime | None = None
    slot: datetime | None = None
    job: QueuedJob | None = None
    skip_reason: str = ""
    blocked_by: UUID | None = None
    missed: tuple[datetime, datetime] | None = None
    broken: str | None = None

    def skipped_for_overlap(self, job_id: UUID, status: str) -> TickDecision:
        """Return this decision changed to a skip, because the given earlier job has not finished."""
        state = "running" if status == "active" else "queued"
        reason = f"The previous run had not finished: job {job_id} was still {state}."
        return replace(self, job=None, skip_reason=reason, blocked_by=job_id)


@dataclass(frozen=True)
class _BatchResult:
    """The numbers of schedules that a batch examined and of jobs that it enqueued."""

    examined: int
    enqueued: int
    is_busy: bool = False  # Another worker is ticking.


def decide_run(schedule: Schedule, storages: Sequence[Storage], now: datetime) -> TickDecision:
    """Decide whether a due schedule enqueues a backup, skips the run or only gets its next run time.

    The dump goes to the first of `storages` that is not lost, or to the database's storage if there are none.
    This never raises: an error affects only its own schedule and is returned as `broken`.
    """
    try:
        return _decide_run(schedule, storages, now)
    except (cron.CronError, InvalidFlags, ServiceError) as error:
        return TickDecision(schedule.id, broken=sanitize_text(str(error)))
    except Exception as error:
        if schedule.broken is None:
            log.exception("schedule %s cannot be loaded", schedule.id)
        reason = f"The schedule cannot be loaded: {type(error).__name__}: {error}"
        return TickDecision(schedule.id, broken=sanitize_text(reason))


def plan_run(schedule: Schedule, storages: Sequence[Storage]) -> QueuedJob:
    """Return an unsaved backup job with the schedule's settings. Raise `InvalidFlags` or `ServiceError`."""
    if schedule.user_id != schedule.database.user_id:
        raise ServiceError(
            f"The database {schedule.database.name!r} now belongs to another user, who must add a new "
            "schedule for it."
        )
    job = plan_backup(
        schedule.database,
        schedule.flags,
        storage=primary_storage(storages),
        seal_to=encryption_recipients(schedule, storages),
        schedule_id=schedule.id,
    )
    job.payload["schedule_name"] = schedule.name
    return job


def _decide_run(schedule: Schedule, storages: Sequence[Storage], now: datetime) -> TickDecision:
    job = plan_run(schedule, storages)
    due = schedule.next_run_at
    slot, after = _due_and_next(schedule.cron_expression, schedule.timezone, due, now)
    if due is None or due > now:
        return TickDecision(schedule.id, next_run_at=after if due is None else None)
    decision = TickDecision(schedule.id, next_run_at=after, slot=slot)
    late = now - slot > MISSED_AFTER
    if late and schedule.skip_missed:
        return replace(decision, missed=(due, slot))
    if due < slot:
        last = cron.previous_run(
            schedule.cron_expression, schedule.timezone, slot - timedelta(seconds=1), due
        )
        decision = replace(decision, missed=(due, last or due))
    job.slot = slot
    if late:
        job.payload["late"] = True
    return replace(decision, job=job)


@lru_cache(maxsize=2000)
def _due_and_next(
    expression: str, timezone: str, due: datetime | None, now: datetime
) -> tuple[datetime, datetime]:
    """Return the latest due run time and the next one. Earlier missed runs are not caught up.

    If `next_run_at` was set manually to a time that the expression does not match, the run uses that time.
    """
    after = cron.next_run(expression, timezone, now)
    if due is None or due > now:
        return after, after
    return cron.previous_run(expression, timezone, now, due) or due, after


def _missed_runs(schedule_id: UUID, first: datetime, last: datetime) -> dict[str, object]:
    """Return the row for `RECORD_SKIPS` that stands for all runs from `first` to `last`."""
    reason = f"Missed: no worker picked up the run within {MISSED_AFTER.total_seconds() / 60:.0f} minutes."
    row: dict[str, object] = {"schedule_id": schedule_id, "slot": last, "reason": reason}
    if first < last:
        row |= {
            "first_slot": first,
            "reason": f"{reason} All runs since {format_utc(first)} were missed.",
        }
    return row


@lock_timeout()
def tick() -> int:
    """Enqueue a backup for every due schedule and return how many were enqueued.

    This is an upkeep task, and is safe to run in many workers concurrently. Each tick ends by rechecking some
    broken schedules, so that one that was fixed runs again.
    """
    deadline = time.monotonic() + settings.HEARTBEAT_SECONDS / 3
    queued, examined = 0, BATCH
    while examined == BATCH:
        batch = _process_batch(_due_schedules, deadline)
        examined = batch.examined
        queued += batch.enqueued
        if batch.is_busy:  # Taking the lock between that worker's batches would end its tick.
            return queued
        if time.monotonic() > deadline:
            return Unfinished(queued) if examined == BATCH else queued
    return queued + _process_batch(_broken_schedules, deadline).enqueued


def _process_batch(choose: Callable[[datetime], QuerySet[Schedule]], deadline: float) -> _BatchResult:
    """Enqueue the due runs of a batch of schedules.

    If the batch times out on a lock, the schedules are processed one at a time until the deadline, and none
    counts as examined.
    """
    try:
        return _run_batch(choose)
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
    (clock,) = fetch_rows(CLOCK, {})
    # The order is random so that blocked schedules cannot use up the time of every tick.
    candidates = choose(clock["now"]).filter(enabled=True).order_by("?")
    queued = 0
    for schedule_id in candidates.values_list("id", flat=True):
        queued += _process_one(choose, schedule_id)
        if time.monotonic() > deadline:
            break
    return _BatchResult(examined=0, enqueued=queued)


def _process_one(choose: Callable[[datetime], QuerySet[Schedule]], schedule_id: UUID) -> int:
    try:
        return _run_batch(lambda now: choose(now).filter(id=schedule_id)).enqueued
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
        log.warning("schedule %s is postponed: another session has locked a row that it needs", schedule_id)
        return 0


def _due_schedules(now: datetime) -> QuerySet[Schedule]:
    when = Q(next_run_at__isnull=True) | Q(next_run_at__lte=now)
    return Schedule.objects.filter(when, broken__isnull=True).order_by("next_run_at")


def _broken_schedules(_: datetime) -> QuerySet[Schedule]:
    return Schedule.objects.filter(broken__isnull=False).order_by("?")


@transaction.atomic
def _run_batch(choose: Callable[[datetime], QuerySet[Schedule]]) -> _BatchResult:
    """Enqueue a batch of schedules' due runs and set their next run times, in one transaction.

    Nothing is examined or enqueued while another worker holds the scheduler's lock.
    """
    (lock,) = fetch_rows(TRY_TICK_LOCK, {"key": LOCK_KEY})
    if not lock["got"]:
        return _BatchResult(examined=0, enqueued=0, is_busy=True)
    found = _lock_batch(choose(lock["now"]))
    storages = _storages_by_schedule([schedule.id for schedule in found])
    decisions = [decide_run(schedule, storages[schedule.id], lock["now"]) for schedule in found]
    for schedule, decision in zip(found, decisions, strict=True):
        if decision.broken and decision.broken != schedule.broken:
            log.warning("schedule %s cannot run: %s", schedule.id, decision.broken)
    cancel_reruns([each.schedule_id for each in decisions if each.job], "The schedule's next run was due.")
    enqueued = _save_decisions(_skip_overlapping(found, decisions))
    return _BatchResult(examined=len(found), enqueued=enqueued)


def _lock_batch(chosen: QuerySet[Schedule]) -> list[Schedule]:
    """Lock a batch of schedules, skipping locked rows so that one open transaction blocks no others."""
    locked = chosen.filter(enabled=True).select_for_update(skip_locked=True, of=("self",), no_key=True)
    return list(locked.select_related("database__user").only(*LOADED_FIELDS)[:BATCH])


def _storages_by_schedule(schedules: Sequence[UUID]) -> Mapping[UUID, Sequence[Storage]]:
    """Return each schedule's storages in order, by schedule id."""
    found: defaultdict[UUID, list[Storage]] = defaultdict(list)
    links = ScheduleStorage.objects.filter(schedule__in=schedules).select_related("storage")
    for row in links.order_by("schedule_id", "position"):
        found[row.schedule_id].append(row.storage)
    return found


def _skip_overlapping(found: Sequence[Schedule], decisions: Sequence[TickDecision]) -> list[TickDecision]:
    skipping = [schedule.id for schedule in found if schedule.overlap == "skip"]
    unfinished = {row["schedule_id"]: row for row in fetch_rows(UNFINISHED_JOBS, {"schedules": skipping})}
    checked: list[TickDecision] = []
    for decision in decisions:
        earlier = unfinished.get(decision.schedule_id)
        if decision.job and earlier:
            checked.append(decision.skipped_for_overlap(earlier["id"], earlier["status"]))
        else:
            checked.append(decision)
    return checked


def _save_decisions(decisions: Sequence[TickDecision]) -> int:
    """Save the jobs, skipped runs and next run times, and return the number of jobs enqueued."""
    planned = [each.job for each in decisions if each.job]
    queued = enqueue_many(planned, "by its schedule") if planned else set()
    skips = [_missed_runs(d.schedule_id, *d.missed) for d in decisions if d.missed]
    skips += [
        {"schedule_id": d.schedule_id, "slot": d.slot, "reason": d.skip_reason, "backup_id": d.blocked_by}
        for d in decisions
        if d.skip_reason
    ]
    if skips:
        execute(RECORD_SKIPS, {"skips": json.dumps(skips, default=str)})
    if decisions:
        results = [
            {"id": d.schedule_id, "next_run_at": d.next_run_at, "slot": d.slot, "broken": d.broken}
            for d in decisions
        ]
        execute(SAVE_TICK_RESULTS, {"results": json.dumps(results, default=str)})
    return len(queued)


def repair_next_runs() -> int:
    """Correct schedules whose `next_run_at` is later than their cron expression gives.

    Returns how many changed. This is an upkeep task. Schedules that are changed concurrently are left alone.
    """
    waiting = Schedule.objects.filter(enabled=True, broken=None, next_run_at__isnull=False)
    timings = list(waiting.values(*TIMING_FIELDS))
    (clock,) = fetch_rows(CLOCK, {})
    repaired = 0
    for timing in timings:
        try:
            due = cron.next_run(timing["cron_expression"], timing["timezone"], clock["now"])
        except cron.CronError:  # The scheduler tick reports invalid expressions.
            continue
        if due < timing["next_run_at"] and waiting.filter(**timing).update(next_run_at=due):
            log.warning(
                "schedule %s: next run corrected from %s to %s", timing["id"], timing["next_run_at"], due
            )
            repaired += 1
    return repaired
