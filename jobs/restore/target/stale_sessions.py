"""Terminate pgbr sessions that may still write to a target without holding its lock."""

from __future__ import annotations

from uuid import UUID

from jobs.models import MigrationJob, QueuedJob, RestoreJob
from jobs.restore.target.sessions import Session

OTHER_APPLICATIONS = """
SELECT DISTINCT application_name FROM pg_catalog.pg_stat_activity
WHERE datname = %s AND application_name LIKE 'pgbr/%%' AND application_name <> %s AND usename = current_user
"""
TERMINATE_APPLICATIONS = """
SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity
WHERE datname = %s AND application_name = ANY(%s) AND usename = current_user
"""

TERMINATE_STALE = """
SELECT pg_catalog.pg_terminate_backend(pid, %s) FROM pg_catalog.pg_stat_activity
WHERE datname = %s AND application_name = %s AND usename = current_user AND pid <> ALL(%s)
"""
TERMINATE_MILLISECONDS = 5000  # how long to wait for a terminated session to exit


def other_applications(session: Session, name: str, own: str) -> list[str]:
    """Return the application names, other than `own`, of pgbr sessions in the locked database."""
    return [application for (application,) in session.execute(OTHER_APPLICATIONS, [name, own]).fetchall()]


def orphaned_writers(applications: list[str]) -> list[str]:
    """Return the application names of jobs that must not be connected to the locked target.

    The worker processes of a parallel pg_restore outlive a killed pgbr worker until their statement ends.
    Once this job holds the lock, no other restore or migration may write to the target, but backups and
    migrations may read from it. This queries the metadata database.
    """
    return [application for application in applications if _is_orphaned_writer(application)]


def terminate_applications(session: Session, name: str, applications: list[str]) -> None:
    session.execute(TERMINATE_APPLICATIONS, [name, applications])


def terminate_stale_sessions(session: Session, name: str, own: str, pids: list[int]) -> None:
    """Terminate sessions that an earlier attempt has opened in the target since it was locked.

    That attempt's worker may have been suspended and not know yet that it lost the job. It uses the same
    application name, `own`, so `pids` lists the sessions of the current attempt.
    """
    session.execute(TERMINATE_STALE, [TERMINATE_MILLISECONDS, name, own, pids])


def _is_orphaned_writer(application: str) -> bool:
    try:
        job_id = UUID(application.removeprefix("pgbr/"))
    except ValueError:
        return False
    if RestoreJob.objects.filter(id=job_id).exists():
        return True
    running = QueuedJob.objects.filter(id=job_id, status="active").exists()
    return MigrationJob.objects.filter(id=job_id).exists() and not running
