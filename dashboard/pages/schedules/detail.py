"""A schedule's detail page: its health, upcoming runs and history."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.http import HttpRequest, HttpResponseBase
from django.utils import timezone

from dashboard.pages.backups.detail import describe_copy
from dashboard.pages.common.base import OwnedAdmin
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import render_page
from dashboard.pages.schedules import columns, retention
from dashboard.pages.schedules.timing import PREVIEW_RUNS, TimingPreview
from jobs.catalog.backup_queries import good_backups
from jobs.catalog.offsite import backups_without_offsite_copy
from jobs.catalog.storages import optional_default_storage
from jobs.drill.enqueue import drill_blocker
from jobs.models import BackupCopy, BackupJob, QueuedJob, RestoreJob
from jobs.models.storage import CopyState
from jobs.queue.history import without_history
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags
from schedules import cron, encryption
from schedules.cron import CronError
from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import PingKind, Schedule, SchedulePing, SkippedSlot
from schedules.pings import urls_by_kind
from schedules.refresh import rules
from schedules.retention import Policy
from schedules.spec import targets_of

MAX_ROWS = 20


def detail_view(owner: OwnedAdmin[Any], request: HttpRequest, schedule: Schedule) -> HttpResponseBase:
    health = health_by_schedule(Schedule.objects.filter(pk=schedule.pk)).get(schedule.pk)
    policy = Policy.of(schedule)
    storages = [
        (target.storage, retention.describe_policy(target.policy if target.policy.is_set else policy))
        for target in targets_of(schedule)
    ]
    context = _history_context(schedule) | {
        "original": schedule,
        "schedule": schedule,
        "badges": columns.render_badges(schedule, health),
        "problems": [*columns.problem_badges(schedule, health), *_encryption_notices(schedule)],
        "next_run": columns.format_next_run(schedule),
        "last_success": columns.format_last_success(schedule, health),
        "upcoming": upcoming_runs(schedule),
        "storages": storages,
        "inherited_storage": None if storages else schedule.database.storage or optional_default_storage(),
        "recipients": encryption.recipients_of(schedule),
        "policy": retention.describe_policy(policy),
        "drills": retention.describe_drills(schedule),
        "drill_blocker": _undrillable_reason(schedule),
        "refresh_blocker": rules.blocker(schedule),
        "last_refresh": _last_refresh(schedule),
        "flags": _describe_flags(schedule),
        "offsite_notice": _offsite_notice(health),
        "ping_urls": urls_by_kind(schedule),
    }
    return render_page(owner, request, "schedules/detail.html", schedule.name, **context)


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
        return TimingPreview(schedule.cron_expression, schedule.timezone, known + runs)
    except CronError, OverflowError:
        return None


def _history_context(schedule: Schedule) -> dict[str, Any]:
    backups = BackupJob.objects.filter(schedule_id=schedule.pk).defer("log", "manifest")
    # The start and end pings of one run may have the same timestamp.
    recent = SchedulePing.objects.filter(schedule=schedule).order_by("-created_at")[:MAX_ROWS]
    pings = sorted(recent, key=lambda ping: (ping.created_at, ping.kind != PingKind.START), reverse=True)
    pinged = BackupJob.objects.filter(pk__in={ping.backup_id for ping in pings})
    queued = QueuedJob.objects.filter(schedule_id=schedule.pk, status="pending")
    copies = BackupCopy.objects.filter(backup__schedule_id=schedule.pk).select_related("backup", "storage")
    lagging = copies.filter(is_first=False, state__in=[CopyState.WRITING, CopyState.FAILED])
    lagging = lagging.order_by("-backup__created_at")
    return {
        "backups": backups.order_by("-created_at")[:MAX_ROWS],
        "queued": without_history(queued, BackupJob.queue).order_by("run_at")[:MAX_ROWS],
        "skipped": SkippedSlot.objects.filter(schedule=schedule).order_by("-slot")[:MAX_ROWS],
        "pings": pings,
        "existing_backup_ids": set(pinged.values_list("pk", flat=True)),
        "lagging": [describe_copy(copy.backup, copy) for copy in lagging[:MAX_ROWS]],
        "expiring": copies.filter(delete_after__isnull=False).order_by("delete_after")[:MAX_ROWS],
        "locked": copies.filter(locked_until__gt=timezone.now(), state=CopyState.DELETING)[:MAX_ROWS],
    }


def _last_refresh(schedule: Schedule) -> RestoreJob | None:
    own = RestoreJob.objects.filter(user_id=schedule.user_id).defer("log")
    return own.filter(pk=schedule.refresh_id).first() if schedule.refresh_id else None


def _encryption_notices(schedule: Schedule) -> Iterator[columns.Badge]:
    if warning := encryption.drill_warning(schedule):
        yield "warning", "no stored key", warning
    for warning in encryption.skipped_warnings(schedule):
        yield "warning", "copies skipped", warning


def _undrillable_reason(schedule: Schedule) -> str:
    """Return why the newest good backup cannot be drilled, or "" if it can or drills are off."""
    if not (schedule.drill_every or schedule.drill_days):
        return ""
    good = good_backups(BackupJob.objects.filter(schedule_id=schedule.pk, completed_at__isnull=False))
    newest = good.defer("log").order_by("-completed_at").first()
    return drill_blocker(newest) if newest else ""


def _offsite_notice(health: ScheduleHealth | None) -> str:
    """Return a notice if the newest good backup has no off-site copy, otherwise ""."""
    if health is None or health.last_success_id is None:
        return ""
    found = backups_without_offsite_copy([health.last_success_id], "this schedule's last successful backup")
    return "".join(found.values())


def _describe_flags(schedule: Schedule) -> str:
    try:
        return DumpFlags.from_dict(schedule.flags).describe()
    except InvalidFlags as error:
        return with_labels(f"invalid: {error}", "backup")
