"""The problem of a running backup or migration that keeps other sessions waiting on its source.

The job sends the notification itself, because a problem is notified only after some minutes.
"""

from __future__ import annotations

from collections.abc import Iterator

from django.db.models import Q, Value
from django.urls import reverse

from dashboard.health.problem_kinds import DUMP_BLOCKING
from dashboard.health.problems import Problem, Scope, admin_path
from jobs.access.roles import Role, has_role
from jobs.models import BackupJob, MigrationJob
from jobs.models.history import Status
from jobs.runtime.progress_state import blocking_message, cancel_advice


def blocking_problems(scope: Scope) -> Iterator[Problem]:
    is_blocking = Q(status=Status.RUNNING, progress__has_key="blocking")
    backups = scope.visible(BackupJob.objects.filter(is_blocking))
    migrations = scope.visible(MigrationJob.objects.filter(is_blocking))
    columns = ("id", "user_id", "progress")
    rows = backups.values_list(*columns, "database_id", "database_name", Value("backup")).union(
        migrations.values_list(*columns, "source_database_id", "source_database_name", Value("migration"))
    )
    for job_id, user_id, progress, database_id, name, queue in rows:
        may_cancel = scope.viewer is not None and has_role(scope.viewer, Role.OPERATOR)
        yield Problem(
            DUMP_BLOCKING,
            f"The {queue} of {name}",
            admin_path(f"jobs/{queue}job", job_id),
            blocking_message(progress),
            doctor_advice=cancel_advice(job_id),
            user_id=user_id,
            about=(database_id,) if database_id else (),
            post_url=reverse(f"admin:jobs_{queue}job_cancel", args=[job_id]) if may_cancel else "",
        )
