"""The problems of pgbr's own set-up: its configuration file and its notification channels."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings

from dashboard.config.status import startup_errors, startup_name
from dashboard.health import problem_kinds as kinds
from dashboard.health.database_rows import database_rows
from dashboard.health.problems import Problem, Scope, admin_path
from jobs.models import NotificationTarget
from jobs.notifications.channel_settings import with_last_error
from pgbr.invocation import command
from schedules.models import Schedule
from schedules.pings import HAS_PING_URL


def config_problems(scope: Scope) -> Iterator[Problem]:
    """Yield the errors of a file that was rejected at start-up. A command's shell may not name the file."""
    if not scope.is_superuser:
        return
    reports = [one.row.facts for one in scope.workers if one.is_live and isinstance(one.row.facts, dict)]
    for name in sorted({startup_name(), *(report.get("config", "") for report in reports)}):
        for error in startup_errors(name):
            yield Problem(
                kinds.CONFIG_REJECTED, "The configuration file", "/admin/jobs/activityevent/", error
            )


def channel_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each channel whose last delivery failed, and a hint if nobody is notified.

    Only the viewer's channels are included, even for a superuser.
    """
    user = scope.viewer
    enabled = NotificationTarget.objects.filter(enabled=True)
    targets = with_last_error(enabled if user is None else enabled.filter(user=user))
    for target in targets:
        if target.trouble:
            url = admin_path("jobs/notificationtarget", target.pk)
            yield Problem(kinds.NOTIFICATION_FAILED, target.name, url, target.trouble)
    if user is None or settings.METRICS_TOKEN or any(target.proven_at for target in targets):
        return
    has_database = any(not row.owner for row in scope.load(database_rows))
    if has_database and not Schedule.objects.filter(HAS_PING_URL, user=user).exists():
        url = "/admin/jobs/notificationtarget/"
        detail = "There is no tested notification channel."
        advice = f"Add one with `{command('channel add NAME --address ADDRESS --test')}`."
        yield Problem(kinds.NO_NOTIFICATIONS, "Nobody", url, detail, doctor_advice=advice, fix_url=url)
