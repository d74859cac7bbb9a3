"""A schedule's detail page: its health, upcoming runs and history."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.utils import timezone

from jobs.admin.base import OwnedAdmin
from jobs.admin.copies import shown_of
from jobs.admin.overview import good_backups
from jobs.admin.waiting import not_begun
from jobs.copying import lonely
from jobs.models import BackupCopy, BackupJob, QueuedJob
from jobs.models.storage import CopyState
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.flags import DumpFlags
from jobs.restoring import unprovable
from schedules import cron, encryption
from schedules.admin import columns, keeping
from schedules.admin.badges import badges, lines
from schedules.admin.pages import page
from schedules.admin.timing import RUNS, Reading
from schedules.cron import CronError
from schedules.health import Health, health
from schedules.models import PingKind, Schedule, SchedulePing, SkippedSlot
from schedules.ping_urls import addresses
from schedules.plans import Target, targets_of
from schedules.retention import Policy

LATEST = 20


@dataclass(frozen=True)
class Place:
    """One of the schedule's storages, with a description of its retention policy."""

    target: Target
    rules: str


def detail(owner: OwnedAdmin[Any], request: HttpRequest, schedule: Schedule) -> HttpResponseBase:
    found = health(Schedule.objects.filter(pk=schedule.pk)).get(schedule.pk)
    shown: dict[str, Any] = {
        "original": schedule,
        "schedule": schedule,
        "health": found,
        "badges": badges(schedule, found),
        "problems": [*lines(schedule, found), *_encryption_notices(schedule)],
        "words": columns.words(schedule),
        "next_run": columns.next_run(schedule),
        "last_success": columns.last_success(schedule, found),
        "reading": coming(schedule),
        "places": list(_places(schedule)),
        "sealed_to": encryption.recipients_of(schedule),
        "policy": keeping.in_words(Policy.of(schedule)),
        "proving": keeping.proving_in_words(schedule),
        "unprovable": _unprovable(schedule),
        "flags": _flags(schedule),
        "lonely": _lonely(found),
        "addresses": addresses(schedule),
    }
    return page(owner, request, "schedule/detail.html", schedule.name, **shown, **_past(schedule))


def coming(schedule: Schedule) -> Reading | None:
    """Return the upcoming runs, starting with `next_run_at`, or None if it is disabled or broken."""
    if not schedule.enabled or schedule.broken:
        return None
    known = [schedule.next_run_at] if schedule.next_run_at else []
    after = known[0] if known else timezone.now()
    try:
        runs = cron.upcoming(schedule.cron_expression, schedule.timezone, after, RUNS - len(known))
        return Reading(
            schedule.cron_expression,
            schedule.timezone,
            columns.words(schedule),
            cron.warnings(schedule.cron_expression),
            known + runs,
        )
    except (CronError, OverflowError):
        return None


def _past(schedule: Schedule) -> dict[str, Any]:
    backups = BackupJob.objects.filter(schedule_id=schedule.pk).defer("log", "manifest")
    # The start and end pings of one run may have the same timestamp.
    noted = SchedulePing.objects.filter(schedule=schedule).order_by("-created_at")[:LATEST]
    pings = sorted(noted, key=lambda ping: (ping.created_at, ping.kind != PingKind.START), reverse=True)
    called = {ping.backup_id for ping in pings}
    return {
        "backups": backups.order_by("-created_at")[:LATEST],
        "waiting": _waiting(schedule),
        "skipped": SkippedSlot.objects.filter(schedule=schedule).order_by("-slot")[:LATEST],
        "pings": pings,
        "known": set(BackupJob.objects.filter(pk__in=called).values_list("pk", flat=True)),
        "lagging": [shown_of(copy.backup, copy) for copy in _lagging(schedule)[:LATEST]],
        "given_up": _copies(schedule).filter(delete_after__isnull=False).order_by("delete_after")[:LATEST],
        "locked": _copies(schedule).filter(locked_until__gt=timezone.now(), state=CopyState.DELETING)[
            :LATEST
        ],
    }


def _waiting(schedule: Schedule) -> QuerySet[QueuedJob]:
    """Return the schedule's queued runs that no worker has started yet."""
    jobs = QueuedJob.objects.filter(schedule_id=schedule.pk, status="pending")
    return not_begun(jobs, BackupJob).order_by("run_at")[:LATEST]


def _copies(schedule: Schedule) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(backup__schedule_id=schedule.pk).select_related("backup", "storage")


def _lagging(schedule: Schedule) -> QuerySet[BackupCopy]:
    unfinished = _copies(schedule).filter(is_first=False, state__in=[CopyState.WRITING, CopyState.FAILED])
    return unfinished.order_by("-backup__created_at")


def _places(schedule: Schedule) -> Iterator[Place]:
    for target in targets_of(schedule):
        own = target.policy if target.policy.is_set else Policy.of(schedule)
        yield Place(target, keeping.in_words(own))


def _encryption_notices(schedule: Schedule) -> Iterator[dict[str, str]]:
    if warning := encryption.drill_warning(schedule):
        yield {"kind": "warning", "word": "no stored key", "why": warning}
    for warning in encryption.skipped_warnings(schedule):
        yield {"kind": "warning", "word": "copies skipped", "why": warning}


def _unprovable(schedule: Schedule) -> str:
    """Return why the newest good backup cannot be drilled, or "" if it can or drills are off."""
    if not (schedule.drill_every or schedule.drill_days):
        return ""
    good = good_backups(BackupJob.objects.filter(schedule_id=schedule.pk, completed_at__isnull=False))
    newest = good.defer("log").order_by("-completed_at").first()
    return unprovable(newest) if newest else ""


def _lonely(found: Health | None) -> str:
    """Return a notice if the newest good backup has no off-site copy, otherwise ""."""
    if found is None or found.last_success_id is None:
        return ""
    return "".join(lonely(BackupJob.objects.filter(pk=found.last_success_id)).values())


def _flags(schedule: Schedule) -> str:
    try:
        return DumpFlags.from_dict(schedule.flags).in_words()
    except InvalidFlags as error:
        return f"not valid: {error}"
