"""The problems of storages and stored copies, and anomalies in backups."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from django.db.models import Count, F, Min

from dashboard.health import problem_kinds as kinds
from dashboard.health.problem_kinds import LOCKS_NOT_EXTENDED, ProblemKind
from dashboard.health.problems import Problem, Scope, admin_path, last_test_error
from jobs.catalog.open_alerts import open_alarms
from jobs.catalog.sweep.recheck import failure_of
from jobs.catalog.sweep.task import last_sweep_error
from jobs.catalog.usable_copies import not_lost
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.models.storage import CopyState


def storage_problem(kind: ProblemKind, storage: Storage, detail: str, **more: Any) -> Problem:
    return Problem(
        kind, storage.name, admin_path("jobs/storage", storage.pk), detail,
        key=str(storage.pk), facts={"storage": storage.name}, user_id=storage.user_id, **more,
    )  # fmt: skip


def storage_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each storage that failed its last test or scan."""
    for storage in scope.storages:
        if failure := failure_of(storage):
            error = last_test_error(storage)
            yield storage_problem(
                kinds.STORAGE_TEST_FAILED if error else kinds.SWEEP_FAILED, storage,
                error or last_sweep_error(storage), since=failure.at, checked_at=failure.confirmed_at,
            )  # fmt: skip
        elif error := last_test_error(storage, ("list", "delete")):
            problem = storage_problem(kinds.STORAGE_TEST_FAILED, storage, error, since=storage.tested_at)
            yield replace(problem, key=None)  # The restriction may be deliberate, so nobody is notified.


def anomaly_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each backup with an unacknowledged anomaly alert."""
    rows = scope.visible(BackupJob.objects.filter(open_alarms())).order_by("-completed_at")
    for row in rows.only("user_id", "database_id", "database_name", "alarm", "flags", "completed_at"):
        facts = {"queue": "backup", "job": str(row.pk), "database": row.database_name, "kind": "backup"}
        yield Problem(
            kinds.BACKUP_SHRANK, row.database_name, admin_path("jobs/backupjob", row.pk),
            "\n".join(row.alarm or []), row.completed_at, key=str(row.pk), facts=facts | row.scope.as_dict(),
            user_id=row.user_id, about=(row.database_id,) if row.database_id else (),
        )  # fmt: skip


def corrupt_copy_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each storage and user with corrupt or missing backup copies.

    They are grouped because a failed disk can corrupt hundreds of copies.
    """
    backups = scope.visible(BackupJob.objects.filter(trashed_at=None))
    found = BackupCopy.objects.filter(
        not_lost(), state=CopyState.FAILED, completed_at__isnull=False, backup__in=backups
    )
    rows = (
        found.values("storage_id", name=F("storage__name"), owner=F("backup__user_id"))
        .annotate(number=Count("id"), reason=Min("error"))
        .order_by("name", "owner")
    )
    for row in rows:
        copies = "A copy" if row["number"] == 1 else f"{row['number']} copies"
        yield Problem(
            kinds.COPIES_CORRUPT, f"{copies} in {row['name']}", "/admin/jobs/backupjob/", row["reason"] or "",
            key=f"{row['storage_id']} {row['owner']}", facts={"storage": row["name"]}, user_id=row["owner"],
        )  # fmt: skip


def extension_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each storage in which locks could not be extended."""
    for storage in scope.storages:
        if storage.extend_locks and storage.lock_error:
            yield storage_problem(LOCKS_NOT_EXTENDED, storage, storage.lock_error)
