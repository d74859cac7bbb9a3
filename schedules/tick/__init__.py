"""The scheduler tick, which enqueues due runs and sets their next run times in one transaction.

An advisory lock lets only one worker tick at a time, and a unique key on the slot is the fallback against
duplicates. Each batch is a separate transaction. After a few seconds the remainder is left for the next tick,
because the tick shares its thread with the heartbeat.
"""

from __future__ import annotations

import json
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from django.conf import settings
from django.db import transaction
from django.db.models import Q, QuerySet
from django.db.utils import OperationalError

from jobs.db.locks import is_lock_timeout, lock_timeout
from jobs.db.sql import execute, fetch_rows
from jobs.models import Storage
from jobs.services import enqueue_many
from schedules.models import Schedule, ScheduleStorage
from schedules.tick import sql
from schedules.tick.decision import TickDecision, decide_run

LOCK_KEY = 0x70676272_7469636B  # The bytes of "pgbrtick".
BATCH = 500
LOADED_FIELDS = (
    "id", "user_id", "database__id", "database__user_id", "database__name", "cron_expression", "timezone",
    "flags", "next_run_at", "skip_missed", "overlap", "broken",
    "seal_to",
)  # fmt: skip

log = logging.getLogger(__name__)


@lock_timeout()
def tick() -> int:
    """Enqueue a backup for every due schedule and return how many were enqueued.

    This is an upkeep task, and is safe to run in many workers concurrently. Each tick ends by rechecking some
    broken schedules, so that one that was fixed runs again.
    """
    deadline = time.monotonic() + settings.HEARTBEAT_SECONDS / 3
    queued, seen = 0, BATCH
    while seen == BATCH:
        seen, jobs = _process_batch(_due_schedules, deadline)
        queued += jobs
        if time.monotonic() > deadline:
            return queued
    return queued + _process_batch(_broken_schedules, deadline)[1]


def _process_batch(choose: Callable[[datetime], QuerySet[Schedule]], deadline: float) -> tuple[int, int]:
    """Enqueue the due runs of a batch of schedules, and return (schedules examined, jobs enqueued).

    If the batch times out on a lock, the schedules are processed one at a time until the deadline, and the
    first number is 0.
    """
    try:
        return _run_batch(choose)
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
    (clock,) = fetch_rows(sql.CLOCK, {})
    # The order is random so that blocked schedules cannot use up the time of every tick.
    candidates = choose(clock["now"]).filter(enabled=True).order_by("?")
    queued = 0
    for schedule_id in candidates.values_list("id", flat=True):
        queued += _process_one(choose, schedule_id)
        if time.monotonic() > deadline:
            break
    return 0, queued


def _process_one(choose: Callable[[datetime], QuerySet[Schedule]], schedule_id: UUID) -> int:
    try:
        return _run_batch(lambda now: choose(now).filter(id=schedule_id))[1]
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
def _run_batch(choose: Callable[[datetime], QuerySet[Schedule]]) -> tuple[int, int]:
    """Enqueue a batch of schedules' due runs and set their next run times, in one transaction.

    Returns the numbers of schedules examined and jobs enqueued. Both are 0 while another worker holds the
    scheduler's lock.
    """
    (lock,) = fetch_rows(sql.TRY_TICK_LOCK, {"key": LOCK_KEY})
    if not lock["got"]:
        return 0, 0
    found = _lock_batch(choose(lock["now"]))
    storages = _storages_by_schedule([schedule.id for schedule in found])
    decisions = [decide_run(schedule, storages[schedule.id], lock["now"]) for schedule in found]
    _log_newly_broken(found, decisions)
    return len(found), _save_decisions(_skip_overlapping(found, decisions))


def _lock_batch(chosen: QuerySet[Schedule]) -> list[Schedule]:
    """Lock a batch of schedules, skipping locked rows so that one open transaction blocks no others."""
    locked = chosen.filter(enabled=True).select_for_update(skip_locked=True, of=("self",), no_key=True)
    return list(locked.select_related("database").only(*LOADED_FIELDS)[:BATCH])


def _storages_by_schedule(schedules: Sequence[UUID]) -> Mapping[UUID, Sequence[Storage]]:
    """Return each schedule's storages in order, by schedule id."""
    found: defaultdict[UUID, list[Storage]] = defaultdict(list)
    links = ScheduleStorage.objects.filter(schedule__in=schedules).select_related("storage")
    for row in links.order_by("schedule_id", "position"):
        found[row.schedule_id].append(row.storage)
    return found


def _skip_overlapping(found: Sequence[Schedule], decisions: Sequence[TickDecision]) -> list[TickDecision]:
    skipping = [schedule.id for schedule in found if schedule.overlap == "skip"]
    unfinished = {row["schedule_id"]: row for row in fetch_rows(sql.UNFINISHED_JOBS, {"schedules": skipping})}
    return [
        each.skipped_for_overlap(row["id"], row["status"])
        if each.job and (row := unfinished.get(each.schedule_id))
        else each
        for each in decisions
    ]


def _save_decisions(decisions: Sequence[TickDecision]) -> int:
    """Save the jobs, skipped runs and next run times, and return the number of jobs enqueued."""
    planned = [each.job for each in decisions if each.job]
    queued = enqueue_many(planned, "by its schedule") if planned else set()
    if skips := [_skip_record(each) for each in decisions if each.left_out]:
        execute(sql.RECORD_SKIPS, {"skips": json.dumps(skips, default=str)})
    if decisions:
        seen = [_result_record(each) for each in decisions]
        execute(sql.SAVE_TICK_RESULTS, {"seen": json.dumps(seen, default=str)})
    return len(queued)


def _result_record(decision: TickDecision) -> dict[str, Any]:
    return {
        "id": decision.schedule_id,
        "next_run_at": decision.next_run_at,
        "slot": decision.slot,
        "broken": decision.broken,
    }


def _skip_record(decision: TickDecision) -> dict[str, Any]:
    return {
        "schedule_id": decision.schedule_id,
        "slot": decision.slot,
        "reason": decision.left_out,
        "backup_id": decision.unfinished,
    }


def _log_newly_broken(found: Sequence[Schedule], decisions: Sequence[TickDecision]) -> None:
    for schedule, decision in zip(found, decisions, strict=True):
        if decision.broken and decision.broken != schedule.broken:
            log.warning("schedule %s cannot fire: %s", schedule.id, decision.broken)
