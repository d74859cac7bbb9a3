"""Formatting of a schedule's values and health badges for its admin pages."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from django.urls import reverse
from django.utils import timezone
from django.utils.html import format_html, format_html_join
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


OVERDUE_DETAIL = "Its time has passed, or its run has waited for over an hour: is a worker running?"

Badge = tuple[str, str, str]  # A status name for `formats.status`, the label, and an explanation.


def problem_badges(schedule: Schedule, health: ScheduleHealth | None) -> Iterator[Badge]:
    if schedule.broken:
        yield "failed", "broken", schedule.broken
    if health is None:
        return
    if health.overdue:
        yield "failed", "overdue", OVERDUE_DETAIL
    if health.failures:
        yield "failed", _failure_label(health.failures), _failure_detail(health.failures)
    if health.failed_drill:
        yield "failed", health.failed_drill.label, health.failed_drill.error
    if health.copies_lagging:
        copies = "1 copy" if health.copies_lagging == 1 else f"{health.copies_lagging} copies"
        yield "warning", f"{copies} lagging", "Backups that do not lie in all of its storages yet."
    if schedule.retention_error:
        yield "warning", "retention failing", schedule.retention_error


def status_badge(schedule: Schedule, health: ScheduleHealth | None) -> Badge:
    """Return the badge for a schedule that has no problems."""
    if health is not None and health.running:
        return "running", "running", "A backup of it runs now."
    if not schedule.enabled:
        return "cancelled", "off", "It runs by hand only."
    if health is None or health.last_success is None:
        return "pending", "no backup yet", ""
    return "good", "healthy", ""


def render_badges(schedule: Schedule, health: ScheduleHealth | None) -> SafeString:
    found = list(problem_badges(schedule, health)) or [status_badge(schedule, health)]
    if not schedule.scope.is_full:
        found.append(("warning", schedule.scope.label, f"Backup scope: {schedule.scope.description}."))
    shown = ((reason, formats.status(kind, word)) for kind, word, reason in found)
    return format_html(
        '<span class="checks">{}</span>', format_html_join(" ", '<span title="{}">{}</span>', shown)
    )


def _failure_label(failures: int) -> str:
    return "last run failed" if failures == 1 else f"failing, {failures} times"


def _failure_detail(failures: int) -> str:
    runs = "One run has" if failures == 1 else f"{failures} runs have"
    return f"{runs} failed since the last one that succeeded."


def problem_details(schedule: Schedule, health: ScheduleHealth | None) -> list[dict[str, Any]]:
    """Return the schedule's problems with their explanations, for its detail page."""
    return [
        {"kind": kind, "word": word, "why": reason} for kind, word, reason in problem_badges(schedule, health)
    ]
