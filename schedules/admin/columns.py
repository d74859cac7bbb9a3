"""Formatting of a schedule's values for its admin pages."""

from __future__ import annotations

from datetime import datetime

from django.urls import reverse
from django.utils import timezone
from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin.common import formats
from schedules.admin.timing import format_in_zone
from schedules.cron import CronError
from schedules.cron.describe import describe_cron
from schedules.health import ScheduleHealth
from schedules.models import Schedule


def describe_timing(schedule: Schedule) -> str:
    """Describe the cron expression in English, or return it unchanged if it is invalid."""
    try:
        return describe_cron(schedule.cron_expression)
    except CronError:
        return schedule.cron_expression


def format_timing(schedule: Schedule) -> SafeString:
    return format_html(
        '<span title="{}">{}</span><br><span class="quiet-text">{}</span>',
        schedule.cron_expression,
        describe_timing(schedule),
        schedule.timezone,
    )


def format_relative_time(instant: datetime, zone: str) -> SafeString:
    """Format a time as relative HTML text, with the exact time in a tooltip.

    The tooltip gives the time in both `zone` and the viewer's time zone.
    """
    seen = formats.exact(instant)
    return format_html(
        '<time datetime="{}" title="{}" data-age>{}</time>',
        instant.isoformat(),
        seen if zone == "UTC" else f"{format_in_zone(instant, zone)} ({seen})",
        formats.age(instant),
    )


def format_next_run(schedule: Schedule) -> SafeString | str:
    if not schedule.enabled or schedule.broken:
        return formats.EMPTY_VALUE
    if schedule.next_run_at is None:
        return "soon"
    if schedule.next_run_at <= timezone.now():
        return format_html(
            '<span class="due">due {}</span>', format_relative_time(schedule.next_run_at, schedule.timezone)
        )
    return format_relative_time(schedule.next_run_at, schedule.timezone)


def format_last_success(schedule: Schedule, health: ScheduleHealth | None) -> SafeString | str:
    if health is None or health.last_success is None:
        return formats.EMPTY_VALUE
    when = format_relative_time(health.last_success, schedule.timezone)
    if health.last_success_id is None:
        return when
    link = reverse("admin:jobs_backupjob_change", args=[health.last_success_id])
    return format_html('<a href="{}">{}</a>', link, when)
