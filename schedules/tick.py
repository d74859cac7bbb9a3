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

from jobs.models import Storage
from jobs.queue.locks import is_lock_timeout, lock_timeout
from jobs.queue.rows import execute, rows
from jobs.services import enqueue_many
from schedules import sql
from schedules.firing import Verdict, decide
from schedules.models import Schedule, ScheduleStorage

LOCK_KEY = 0x70676272_7469636B  # The bytes of "pgbrtick".
BATCH = 500
READ = (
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
    until = time.monotonic() + settings.HEARTBEAT_SECONDS / 3
    queued, seen = 0, BATCH
    while seen == BATCH:
        seen, jobs = _fire(_due, until)
        queued += jobs
        if time.monotonic() > until:
            return queued
    return queued + _fire(_broken, until)[1]


def _fire(choose: Callable[[datetime], QuerySet[Schedule]], until: float) -> tuple[int, int]:
    """Process one batch. If it times out on a lock, process the schedules separately until the deadline."""
    try:
        return _batch(choose)
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
    (clock,) = rows(sql.CLOCK, {})
    # The order is random so that blocked schedules cannot use up the time of every tick.
    candidates = choose(clock["now"]).filter(enabled=True).order_by("?")
    queued = 0
    for schedule_id in candidates.values_list("id", flat=True):
        queued += _fire_one(choose, schedule_id)
        if time.monotonic() > until:
            break
    return 0, queued


def _fire_one(choose: Callable[[datetime], QuerySet[Schedule]], schedule_id: UUID) -> int:
    try:
        return _batch(lambda now: choose(now).filter(id=schedule_id))[1]
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
        log.warning("schedule %s is postponed: another session has locked a row that it needs", schedule_id)
        return 0


def _due(now: datetime) -> QuerySet[Schedule]:
    when = Q(next_run_at__isnull=True) | Q(next_run_at__lte=now)
    return Schedule.objects.filter(when, broken__isnull=True).order_by("next_run_at")


def _broken(_: datetime) -> QuerySet[Schedule]:
    return Schedule.objects.filter(broken__isnull=False).order_by("?")


@transaction.atomic
def _batch(choose: Callable[[datetime], QuerySet[Schedule]]) -> tuple[int, int]:
    """Process one batch and return the numbers of schedules examined and jobs enqueued.

    Both are 0 while another worker is ticking.
    """
    (lock,) = rows(sql.TRY_TICK_LOCK, {"key": LOCK_KEY})
    if not lock["got"]:
        return 0, 0
    found = _held(choose(lock["now"]))
    storages = _storages([schedule.id for schedule in found])
    verdicts = [decide(schedule, storages[schedule.id], lock["now"]) for schedule in found]
    _tell(found, verdicts)
    return len(found), _write(_without_overlap(found, verdicts))


def _held(chosen: QuerySet[Schedule]) -> list[Schedule]:
    """Lock a batch of schedules, skipping locked rows so that one open transaction blocks no others."""
    held = chosen.filter(enabled=True).select_for_update(skip_locked=True, of=("self",), no_key=True)
    return list(held.select_related("database").only(*READ)[:BATCH])


def _storages(schedules: Sequence[UUID]) -> Mapping[UUID, Sequence[Storage]]:
    """Return each schedule's storages in order, by schedule id."""
    found: defaultdict[UUID, list[Storage]] = defaultdict(list)
    rows_of = ScheduleStorage.objects.filter(schedule__in=schedules).select_related("storage")
    for row in rows_of.order_by("schedule_id", "position"):
        found[row.schedule_id].append(row.storage)
    return found


def _without_overlap(found: Sequence[Schedule], verdicts: Sequence[Verdict]) -> list[Verdict]:
    careful = [schedule.id for schedule in found if schedule.overlap == "skip"]
    unfinished = {row["schedule_id"]: row for row in rows(sql.UNFINISHED, {"schedules": careful})}
    return [
        each.instead_of_overlapping(row["id"], row["status"])
        if each.job and (row := unfinished.get(each.schedule_id))
        else each
        for each in verdicts
    ]


def _write(verdicts: Sequence[Verdict]) -> int:
    """Save the jobs, skipped runs and next run times, and return the number of jobs enqueued."""
    planned = [each.job for each in verdicts if each.job]
    queued = enqueue_many(planned, "by its schedule") if planned else set()
    if skips := [_skip(each) for each in verdicts if each.left_out]:
        execute(sql.SKIP, {"skips": json.dumps(skips, default=str)})
    if verdicts:
        seen = [_seen(each) for each in verdicts]
        execute(sql.TICKED, {"seen": json.dumps(seen, default=str)})
    return len(queued)


def _seen(verdict: Verdict) -> dict[str, Any]:
    return {
        "id": verdict.schedule_id,
        "next_run_at": verdict.next_run_at,
        "slot": verdict.slot,
        "broken": verdict.broken,
    }


def _skip(verdict: Verdict) -> dict[str, Any]:
    return {
        "schedule_id": verdict.schedule_id,
        "slot": verdict.slot,
        "reason": verdict.left_out,
        "backup_id": verdict.unfinished,
    }


def _tell(found: Sequence[Schedule], verdicts: Sequence[Verdict]) -> None:
    for schedule, verdict in zip(found, verdicts, strict=True):
        if verdict.broken and verdict.broken != schedule.broken:
            log.warning("schedule %s cannot fire: %s", schedule.id, verdict.broken)
