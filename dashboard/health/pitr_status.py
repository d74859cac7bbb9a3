"""A server's point-in-time recovery as JSON, for `pitr status` and the API."""

from __future__ import annotations

from typing import Any

from dashboard.health.pitr_problems import problems_of
from dashboard.health.problems import Problem
from jobs.models import PitrServer
from jobs.pitr.copies.second_status import second_status
from jobs.pitr.monitoring.status import status_of
from jobs.pitr.setup.grace import pending_deletions
from jobs.pitr.wal import upload_interval
from pgbr.util.text import iso_time


def status_with_problems(server: PitrServer) -> dict[str, Any]:
    """Return a server's status, settings and problems as JSON values, for `pitr_status` and the API."""
    settings = ("base_backup_cron", "drill_cron", "timezone", "allow_unlimited_wal", "max_retained_bytes")
    status = status_of(server).as_dict()
    for name in settings:
        status[name] = getattr(server, name)
    second_storage = server.second_storage
    second_copy = second_status(server)
    status |= {
        "recovery_settings": server.recovery_settings,
        "incremental_cron": server.incremental_cron,
        "second_storage": second_storage.name if second_storage else None,
        "second_copy": second_copy.as_dict() if second_copy else None,
        "pending_deletions": pending_deletions(server),
        "upload_seconds": server.upload_seconds,
        "max_loss_seconds": upload_interval.max_loss_seconds(server.upload_seconds),
        "max_daily_uploads": upload_interval.max_daily_uploads(server.upload_seconds),
        "problems": [_problem_as_dict(one) for one in problems_of(server)],
    }
    return status


def _problem_as_dict(problem: Problem) -> dict[str, Any]:
    return {
        "kind": problem.kind.short_key,
        "level": problem.kind.level.value,
        "title": problem.title,
        "detail": problem.detail,
        "remedy": problem.remedy,
        "since": iso_time(problem.since),
    }
