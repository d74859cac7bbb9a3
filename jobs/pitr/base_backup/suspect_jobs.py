"""Suspect jobs: recoveries and repairs that went through an unsafe incremental, and may have wrong rows.

A job is assessed from the records of its server's base backups. Retention deletes those, so it first saves
the result in `RestoreJob.base_safety`.
"""

from __future__ import annotations

from collections.abc import Iterator
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q, QuerySet
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.errors import NotFound
from jobs.kinds import RECOVERY_DRILL, WAL_PREVIEW
from jobs.models import BackupJob, PitrServer, RestoreJob
from jobs.models.history import BASE_BACKUPS, BaseSafety, Status
from jobs.pitr.base_backup.enqueue import INCREMENTAL
from jobs.pitr.base_backup.lineage import FIRST_MAJOR
from jobs.pitr.servers import recorded_server, require_superuser
from jobs.pitr.unsafe_incrementals import flaw_of, flaws_of
from pgbr.invocation import command

SUSPECT = (BaseSafety.UNSAFE, BaseSafety.UNKNOWN)


def suspect_jobs() -> Iterator[RestoreJob]:
    """Yield the completed suspect jobs that are not dismissed, newest first, with `base_safety` set."""
    rows = _recoveries().filter(status=Status.COMPLETED).exclude(kind=WAL_PREVIEW)
    for row in rows.filter(Q(base_safety=None) | Q(base_safety__in=SUSPECT)).order_by("-created_at"):
        row.base_safety = assess(row)
        if row.base_safety in SUSPECT:
            yield row


@transaction.atomic
def dismiss_job(job_id: UUID, *, by: User) -> None:
    """Stop reporting a suspect job. Raise `Forbidden` or `NotFound`."""
    require_superuser(by)
    row = _recoveries().filter(id=job_id, status=Status.COMPLETED).first()
    if row is None or assess(row) == BaseSafety.SAFE:
        raise NotFound(f"Job {job_id} has no warning to dismiss. `{command('doctor')}` lists those that do.")
    RestoreJob.objects.filter(id=job_id).update(base_safety=BaseSafety.DISMISSED)
    record_action(by, "dismiss", row)


def save_assessments(server: PitrServer) -> None:
    """Assess a server's finished jobs. Call this before deleting any of its base backups."""
    rows = _recoveries().filter(recovery__server_id=str(server.pk), base_safety=None)
    for row in rows.exclude(completed_at=None):
        rows.filter(id=row.id).update(base_safety=assess(row))


def reassess_jobs(server: PitrServer) -> None:
    """Make the jobs suspect whose base backup has turned out to be unsafe since they were assessed."""
    unsafe = [str(backup_id) for backup_id in flaws_of(server)]
    rows = _recoveries().filter(base_safety=BaseSafety.SAFE, recovery__base_backup_id__in=unsafe)
    rows.update(base_safety=BaseSafety.UNSAFE)


def _recoveries() -> QuerySet[RestoreJob]:
    return RestoreJob.objects.filter(recovery__isnull=False).exclude(kind=RECOVERY_DRILL).defer("log")


def assess(row: RestoreJob) -> BaseSafety:
    """Return whether a job's base backup was safe. A job that read none counts as safe."""
    if row.base_safety:
        return BaseSafety(row.base_safety)
    record = row.recovery_record
    if record.before_incrementals:
        return BaseSafety.SAFE
    server = recorded_server(record)
    if server and server.major and server.major < FIRST_MAJOR:
        return BaseSafety.SAFE
    backups = BackupJob.with_expired.filter(BASE_BACKUPS, status=Status.COMPLETED).select_related("base")
    if record.base_backup_id:
        return _assess_backup(backups.filter(id=record.base_backup_id).first())
    if not record.at:
        return BaseSafety.UNKNOWN
    # A repair of pgbr 1.1.0 did not record its base backup, which was the newest one before its target.
    stored = Q(base__server_id=record.server_id, base__consistent_at__lte=record.at)
    expired = Q(base=None, database_name=record.server, completed_at__lte=record.at)
    candidates = backups.filter(stored | expired, completed_at__lte=row.started_at or timezone.now())
    return _assess_backup(candidates.order_by("completed_at").last())


def _assess_backup(backup: BackupJob | None) -> BaseSafety:
    if backup is None:
        return BaseSafety.UNKNOWN
    if hasattr(backup, "base"):
        return BaseSafety.UNSAFE if flaw_of(backup.base) else BaseSafety.SAFE
    # An expired backup's record says only which kind was requested, and an imported one's not even that.
    was_imported = backup.created_at == backup.started_at
    if was_imported or INCREMENTAL in backup.flags:
        return BaseSafety.UNKNOWN
    return BaseSafety.SAFE
