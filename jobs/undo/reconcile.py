"""Upkeep tasks that clean up after interrupted restores and undos, and record their outcome."""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import Any

from django.db import transaction
from django.db.models.functions import Now

from jobs.errors import ServiceError
from jobs.kinds import DRILLS, REPAIRS
from jobs.models import QueuedJob, RestoreJob
from jobs.models.history import Status
from jobs.repair.engine.running import committed_repair
from jobs.restore.extensions.timescaledb import start_workers
from jobs.restore.held import release
from jobs.restore.tables.in_place_restore import committed_columns
from jobs.runtime.request_limits import time_limit
from jobs.target import destination
from jobs.target.lock import TargetLock
from jobs.target.undo_state import TargetJob, reconcile_swap
from jobs.undo.kept_rows import reconcile_rows
from jobs.undo.operations import PER_DATABASE_SECONDS, TargetBusy, iterate_fairly, lock_job_target
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import PgToolsError

RETRY_PERIOD = timedelta(days=7)
TABLES_COMMITTED = "The restore had already been committed: the tables are restored, and Undo is available."
REPAIR_COMMITTED = "The repair had already been committed: the rows are repaired, and Undo is available."

log = logging.getLogger(__name__)


def reconcile_finished_jobs() -> int:
    """Drop the temporary databases of finished jobs, and record whether their swap took place.

    Return the number of jobs handled. A held database stays until it expires. This is an upkeep task:
    unreachable servers are retried on its next run.
    """
    count = 0
    # A drill's temporary database was removed together with its temporary server.
    drills = RestoreJob.objects.filter(kind__in=DRILLS, target_name="", completed_at__isnull=False)
    drills.exclude(temporary_name=None).update(temporary_name=None)
    for row in iterate_fairly(completed_at__gt=Now() - RETRY_PERIOD, temporary_name__isnull=False):
        if row.held_name:
            continue
        try:
            _reconcile_job(row)
            count += 1
        except (ServiceError, PgToolsError, CannotDecrypt) as error:
            log.warning(
                "could not check for the leftover temporary database %s: %s", row.temporary_name, error
            )
    return count


def reconcile_interrupted_undos() -> int:
    """Record the outcome of each interrupted undo or redo of a restore, or drop of its undo data.

    Return how many were handled. The server may have applied such a change without the history row being
    updated. This is an upkeep task: unreachable servers are retried on its next run.
    """
    count = 0
    for row in iterate_fairly(changing=True):
        try:
            with (
                time_limit(PER_DATABASE_SECONDS, "Checking the target") as control,
                lock_job_target(row, control) as lock,
            ):
                done = (
                    reconcile_rows(lock, row, control) if row.uses_undo_tables else reconcile_swap(lock, row)
                )
                start_workers(lock)
            result = "had been applied" if done else "had not been applied"
            log.info("an interrupted undo, redo or drop on %s %s", row.target_name, result)
            count += 1
        except TargetBusy as busy:  # Usually the change is still running, and will record its own outcome.
            log.info("did not check the undo state of %s: %s", row.target_name, busy)
        except (ServiceError, PgToolsError, CannotDecrypt) as error:
            log.warning("could not check the undo state of %s: %s", row.target_name, error)
    return count


def _reconcile_job(row: TargetJob) -> None:
    with (
        time_limit(PER_DATABASE_SECONDS, "Checking the target") as control,
        lock_job_target(row, control) as lock,
    ):
        swapped = destination.was_swapped(lock, row)
        if isinstance(row, RestoreJob):
            release(row)
        destination.drop_leftovers(lock, row.pk)
        start_workers(lock)
        columns: dict[str, Any] = {"temporary_name": None}
        if isinstance(row, RestoreJob) and row.kind in REPAIRS:
            columns |= _repair_columns(lock, row)
        elif committed := committed_columns(lock, row):
            columns |= committed | {"error": f"{row.error or ''} {TABLES_COMMITTED}".strip()}
        elif row.status != Status.COMPLETED and row.landed_oid is not None:
            if swapped:
                columns |= _swap_error_columns(row, destination.was_target_replaced(lock, row))
                columns |= destination.drop_empty_previous(lock, row.mode, row.kept_name, row.kept_oid)
            else:
                columns |= destination.NO_SWAP_COLUMNS
    with transaction.atomic():
        type(row)._default_manager.filter(pk=row.pk).update(**columns)
        if "error" in columns:
            QueuedJob.objects.filter(pk=row.pk).update(last_error=columns["error"])


def _repair_columns(lock: TargetLock, row: RestoreJob) -> dict[str, Any]:
    if (committed := committed_repair(lock, row)) is None:
        return {}
    columns, report = committed
    return columns | {
        "error": f"{row.error or ''} {REPAIR_COMMITTED}".strip(),
        "warnings": report.warnings,
        "risks": [risk.as_dict() for risk in report.risks],
        "repair": (row.repair or {}) | {"result": report.as_dict()},
    }


def _swap_error_columns(row: TargetJob, replaced_since: bool) -> dict[str, Any]:
    """Return the "error" column for an incomplete job, noting that its restored database went live.

    `replaced_since` is true if the target has been replaced or renamed since the swap.
    """
    kept = f' The previous database is kept as "{row.kept_name}"' if row.kept_name else ""
    if replaced_since:
        kept += "." if kept else ""
        state = f'"{row.target_name}" was the restored database until it was later replaced or renamed'
    else:
        kept += ", and Undo is available." if kept else ""
        state = f'"{row.target_name}" is the restored database'
    note = f"The swap had already taken place: {state}.{kept}"
    return {"error": f"{row.error or ''} {note}".strip()}
