"""Enqueue refreshes.

A job names its schedule, from which the worker reads the SQL. Neither its mode nor its flags are valid for a
restore, so a worker or form that does not know refreshes cannot run it as one.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import OuterRef, QuerySet, Subquery

from jobs.access.roles import visible_to
from jobs.catalog.usable_copies import has_survivor
from jobs.databases.admission_rules import target_need
from jobs.errors import Conflict, ServiceError
from jobs.kinds import REFRESH
from jobs.models import BackupJob, QueuedJob, RestoreJob
from jobs.models.base import Queue
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.queue.admission import need_columns
from jobs.queue.enqueue import enqueue
from jobs.restore.enqueue import backup_payload
from pgbr.util.text import valid_uuids
from schedules.models import Schedule
from schedules.refresh import rules


def enqueue_due_refreshes() -> int:
    """Enqueue a refresh for each schedule with a new backup, and return how many.

    This is an upkeep task. A schedule has one refresh at a time, and the next one takes the newest backup.
    """
    return sum(map(_enqueue_if_due, list(_due().values_list("id", flat=True))))


@transaction.atomic
def rerun_refresh(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a refresh from the same backup, with the schedule's current SQL. Raises `ServiceError`."""
    schedule = visible_to(by, schedule_of(row)).select_for_update(no_key=True).first()
    if schedule is None:
        raise ServiceError(f"The schedule of job {row.id} no longer exists, so its refresh SQL is unknown.")
    conninfo = rules.require_refreshable(schedule)
    if (schedule.refresh_target_id, conninfo.dbname) != (row.database_id, row.target_name):
        raise ServiceError(f"The target of schedule {schedule.name!r} has changed. Run the schedule instead.")
    if row.stored_backup is None:
        raise ServiceError(f"The backup of job {row.id} no longer exists. Run the schedule instead.")
    if _is_refreshing(schedule):
        raise Conflict(f"Refresh {schedule.refresh_id} has not finished. Wait for it or cancel it.")
    return _enqueue(schedule, row.stored_backup)


def schedule_of(row: RestoreJob) -> QuerySet[Schedule]:
    """Return a query for the schedule that a refresh belongs to."""
    given = row.flags.get("schedule_id") if isinstance(row.flags, dict) else None
    return Schedule.objects.filter(id__in=valid_uuids([given]), user_id=row.user_id)


def _due() -> QuerySet[Any]:
    """Return the schedules that have a target and a new backup, with its id as `newest`."""
    new = BackupJob.objects.filter(
        has_survivor(), schedule_id=OuterRef("pk"), database_id=OuterRef("database_id"), hearsay=False,
        completed_at__gt=OuterRef("refresh_after"), status=Status.COMPLETED, trashed_at=None,
    )  # fmt: skip
    newest = Subquery(new.order_by("-completed_at").values("id")[:1])
    return Schedule.objects.exclude(refresh_address="").annotate(newest=newest).filter(newest__isnull=False)


@transaction.atomic
def _enqueue_if_due(schedule_id: UUID) -> bool:
    schedule = _due().select_for_update(no_key=True, skip_locked=True).filter(id=schedule_id).first()
    if schedule is None or _is_refreshing(schedule):
        return False
    try:
        backup = BackupJob.objects.defer("log").get(id=schedule.newest)
        _enqueue(schedule, backup)
    except ServiceError, BackupJob.DoesNotExist:  # The backup is being deleted.
        return False
    Schedule.objects.filter(id=schedule.id).update(refresh_after=backup.completed_at)
    return True


def _is_refreshing(schedule: Schedule) -> bool:
    job_id = schedule.refresh_id
    return job_id is not None and QueuedJob.objects.filter(id=job_id, status__in=IN_QUEUE).exists()


def _enqueue(schedule: Schedule, backup: BackupJob) -> UUID:
    """Enqueue the job even if it cannot run. It then fails with the reason, which is shown and notified."""
    link = {"schedule_id": str(schedule.id)}
    payload: dict[str, Any] = {
        "mode": REFRESH.mode,
        "flags": link,  # The history row keeps the flags.
        "schedule_name": schedule.name,
        "source_database_id": str(schedule.database_id),
        "target_name": schedule.refresh_address.rpartition("/")[2],
        **link,
        **({"accept": schedule.accept} if schedule.accept else {}),
        **backup_payload(backup, schedule.user),
    }
    if (target := schedule.refresh_target) and target.user_id == schedule.user_id:
        payload |= {"database_id": str(target.id), "database_name": target.name}
    needs: dict[str, Any] = {}
    with suppress(ServiceError):
        conninfo = rules.require_refreshable(schedule)
        payload["target_name"] = conninfo.dbname
        needs |= need_columns([target_need(schedule.user_id, conninfo, conninfo.dbname)])
    job_id = enqueue(Queue.RESTORE, schedule.user_id, payload, kind=REFRESH, **needs)
    Schedule.objects.filter(id=schedule.id).update(refresh_id=job_id)
    return job_id
