"""A schedule's detail page: its health, upcoming runs and history."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.utils import timezone

from jobs.admin.backups.detail import describe_copy
from jobs.admin.common.base import OwnedAdmin
from jobs.admin.common.job_admin import unstarted_jobs
from jobs.admin.common.summary import good_backups
from jobs.catalog.copier.offsite import backups_without_offsite_copy
from jobs.drill.enqueue import drill_blocker
from jobs.models import BackupCopy, BackupJob, QueuedJob
from jobs.models.storage import CopyState
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.errors import InvalidFlags
from schedules import cron, encryption
from schedules.admin import columns, retention
from schedules.admin.columns import problem_details, render_badges
from schedules.admin.pages import render_schedule_page
from schedules.admin.timing import PREVIEW_RUNS, TimingPreview
from schedules.cron import CronError
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import PingKind, Schedule, SchedulePing, SkippedSlot
from schedules.pings import urls_by_kind
from schedules.retention import Policy
from schedules.spec import Target, targets_of

MAX_ROWS = 20


@dataclass(frozen=True)
class StorageRetention:
    """One of the schedule's storages, with a description of its retention policy."""

    target: Target
    rules: str


def detail_view(owner: OwnedAdmin[Any], request: HttpRequest, schedule: Schedule) -> HttpResponseBase:
    found = health_by_schedule(Schedule.objects.filter(pk=schedule.pk)).get(schedule.pk)
    shown: dict[str, Any] = {
        "original": schedule,
        "schedule": schedule,
        "health": found,
        "badges": render_badges(schedule, found),
        "problems": [*problem_details(schedule, found), *_encryption_notices(schedule)],
        "words": columns.describe_timing(schedule),
        "next_run": columns.format_next_run(schedule),
        "last_success": columns.format_last_success(schedule, found),
        "reading": upcoming_runs(schedule),
        "places": list(_storage_retentions(schedule)),
        "sealed_to": encryption.recipients_of(schedule),
        "policy": retention.describe_policy(Policy.of(schedule)),
        "proving": retention.describe_drills(schedule),
        "unprovable": _undrillable_reason(schedule),
        "flags": _describe_flags(schedule),
        "lonely": _offsite_notice(found),
        "addresses": urls_by_kind(schedule),
    }
    return render_schedule_page(
        owner, request, "schedule/detail.html", schedule.name, **shown, **_history_context(schedule)
    )


def upcoming_runs(schedule: Schedule) -> TimingPreview | None:
    """Return a preview of a schedule's upcoming runs, or None if it is disabled or broken.

    The first run is `next_run_at`.
    """
    if not schedule.enabled or schedule.broken:
        return None
    known = [schedule.next_run_at] if schedule.next_run_at else []
    after = known[0] if known else timezone.now()
    try:
        runs = cron.upcoming(schedule.cron_expression, schedule.timezone, after, PREVIEW_RUNS - len(known))
        return TimingPreview(
            schedule.cron_expression,
            schedule.timezone,
            columns.describe_timing(schedule),
            cron.warnings(schedule.cron_expression),
            known + runs,
        )
    except (CronError, OverflowError):
        return None


def _history_context(schedule: Schedule) -> dict[str, Any]:
    backups = BackupJob.objects.filter(schedule_id=schedule.pk).defer("log", "manifest")
    # The start and end pings of one run may have the same timestamp.
    recent = SchedulePing.objects.filter(schedule=schedule).order_by("-created_at")[:MAX_ROWS]
    pings = sorted(recent, key=lambda ping: (ping.created_at, ping.kind != PingKind.START), reverse=True)
    called = {ping.backup_id for ping in pings}
    return {
        "backups": backups.order_by("-created_at")[:MAX_ROWS],
        "waiting": _queued_runs(schedule),
        "skipped": SkippedSlot.objects.filter(schedule=schedule).order_by("-slot")[:MAX_ROWS],
        "pings": pings,
        "known": set(BackupJob.objects.filter(pk__in=called).values_list("pk", flat=True)),
        "lagging": [describe_copy(copy.backup, copy) for copy in _lagging_copies(schedule)[:MAX_ROWS]],
        "given_up": _copies(schedule).filter(delete_after__isnull=False).order_by("delete_after")[:MAX_ROWS],
        "locked": _copies(schedule).filter(locked_until__gt=timezone.now(), state=CopyState.DELETING)[
            :MAX_ROWS
        ],
    }


def _queued_runs(schedule: Schedule) -> QuerySet[QueuedJob]:
    """Return the schedule's queued runs that no worker has started yet."""
    jobs = QueuedJob.objects.filter(schedule_id=schedule.pk, status="pending")
    return unstarted_jobs(jobs, BackupJob).order_by("run_at")[:MAX_ROWS]


def _copies(schedule: Schedule) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(backup__schedule_id=schedule.pk).select_related("backup", "storage")


def _lagging_copies(schedule: Schedule) -> QuerySet[BackupCopy]:
    unfinished = _copies(schedule).filter(is_first=False, state__in=[CopyState.WRITING, CopyState.FAILED])
    return unfinished.order_by("-backup__created_at")


def _storage_retentions(schedule: Schedule) -> Iterator[StorageRetention]:
    for target in targets_of(schedule):
        own = target.policy if target.policy.is_set else Policy.of(schedule)
        yield StorageRetention(target, retention.describe_policy(own))


def _encryption_notices(schedule: Schedule) -> Iterator[dict[str, str]]:
    if warning := encryption.drill_warning(schedule):
        yield {"kind": "warning", "word": "no stored key", "why": warning}
    for warning in encryption.skipped_warnings(schedule):
        yield {"kind": "warning", "word": "copies skipped", "why": warning}


def _undrillable_reason(schedule: Schedule) -> str:
    """Return why the newest good backup cannot be drilled, or "" if it can or drills are off."""
    if not (schedule.drill_every or schedule.drill_days):
        return ""
    good = good_backups(BackupJob.objects.filter(schedule_id=schedule.pk, completed_at__isnull=False))
    newest = good.defer("log").order_by("-completed_at").first()
    return drill_blocker(newest) if newest else ""


def _offsite_notice(found: ScheduleHealth | None) -> str:
    """Return a notice if the newest good backup has no off-site copy, otherwise ""."""
    if found is None or found.last_success_id is None:
        return ""
    return "".join(backups_without_offsite_copy(BackupJob.objects.filter(pk=found.last_success_id)).values())


def _describe_flags(schedule: Schedule) -> str:
    try:
        return DumpFlags.from_dict(schedule.flags).describe()
    except InvalidFlags as error:
        return f"not valid: {error}"
