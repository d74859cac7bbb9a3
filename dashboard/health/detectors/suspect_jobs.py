"""The problem of a recovery or repair that went through an unsafe incremental. Only superusers see it."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import timedelta

from django.urls import reverse

from dashboard.health.problem_kinds import SUSPECT_JOB
from dashboard.health.problems import Problem, Scope, admin_path
from jobs.models import RestoreJob
from jobs.models.history import BaseSafety
from jobs.pitr.base_backup.suspect_jobs import suspect_jobs
from jobs.pitr.servers import recorded_server, source_name
from pgbr.invocation import command

UNSAFE = (
    "The rows came from an unsafe incremental base backup, which can lose rows and bring back deleted ones."
)
UNKNOWN = (
    "The base backup is gone, and may have been an incremental from a PostgreSQL release that loses rows."
)


def suspect_job_problems(scope: Scope) -> Iterator[Problem]:
    if not scope.is_superuser:
        return
    for row in suspect_jobs():
        short_id = str(row.id)[:8]
        cause = UNSAFE if row.base_safety == BaseSafety.UNSAFE else UNKNOWN
        yield Problem(
            SUSPECT_JOB,
            f'The {row.kind.label} {short_id} into "{row.target_name}"',
            admin_path("jobs/restorejob", row.id),
            f"{cause} Results of `{command('pitr recover-server')}` can be wrong too.",
            row.completed_at,
            f"Recover the same moment into a copy with `{_repeat_command(row, f'check_{short_id}')}`, and "
            "compare its rows with what the job wrote. If that moment has expired, compare with a dump. "
            f"Then dismiss this warning: `{command('pitr dismiss')} {short_id}`.",
            key=str(row.id),
            # Workers do not load the URLs.
            post_url=reverse("pitr-dismiss-job", args=[row.id]) if scope.viewer else "",
        )


def _repeat_command(row: RestoreJob, copy_name: str) -> str:
    """Return the command that recovers the state from which a job took its rows."""
    record = row.recovery_record
    target = ["--before", str(record.before)]
    if record.at and not record.before:
        at = record.at
        if len(row.repair_record.read_transactions) == 1:  # A revert has the rows from before its commit.
            at -= timedelta(microseconds=1)
        target = ["--at", at.isoformat()]
    server = recorded_server(record)
    name = source_name(server, row.database_name) if server else record.server
    source = [name, *target, "--source-database", record.source_database]
    arguments = [*source, "--into", row.database_name, "--as", copy_name]
    return f"{command('recover')} {shlex.join(arguments)}"
