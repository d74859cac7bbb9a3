"""Track a job's previous database in its history row, even after an interrupted undo or drop."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, Literal

from jobs.models import MigrationJob, RestoreJob
from jobs.target import create, names
from jobs.target.lock import TargetLock, find_database_name
from pgbr.postgres.restore.flags import RestoreFlags

TargetJob = RestoreJob | MigrationJob
UndoAction = Literal["undo", "redo"]
# The label that each action puts in the name of the database that it replaces.
REPLACED_LABELS: dict[UndoAction, str] = {"undo": "undone", "redo": "before"}


def restore_options(row: TargetJob) -> dict[str, Any]:
    """Return the restore options that a job has stored. A migration stores them next to those of its dump."""
    flags: dict[str, Any] = row.flags if isinstance(row.flags, dict) else {}
    return flags.get("restore", {}) if isinstance(row, MigrationJob) else flags


def restart_keep_period(row: TargetJob) -> None:
    """Keep the data that an undo or redo has just set aside for the job's full period. The caller saves."""
    if row.kept_until is not None:
        days = restore_options(row).get("keep_days", RestoreFlags.keep_days)
        row.kept_until = datetime.now(UTC) + timedelta(days=days)


def detect_completed_swap(lock: TargetLock, row: TargetJob, action: UndoAction) -> bool:
    """Return whether an interrupted undo or redo swapped the databases, and update the job's row.

    This happens if the server's response was lost or the waiting process died. The replaced database is then
    found by its OID.
    """
    target_oid = lock.database_oid(row.target_name)
    if (target_oid is None or target_oid != row.kept_oid) and not _was_replaced_since(lock, row, action):
        clear_swap_flag(row)
        return False
    new_kept_name = find_database_name(lock.maintenance_session, row.landed_oid)
    record_swap(row, new_kept_name, row.landed_oid if new_kept_name else None, action)
    return True


def _was_replaced_since(lock: TargetLock, row: TargetJob, action: UndoAction) -> bool:
    """Return whether an undo or redo swapped the databases and another job then replaced the target.

    If that happened before the swap was recorded, both databases have names that differ from those in the
    job's row, and no other job knows about the one that was set aside.
    """
    restored_name = find_database_name(lock.maintenance_session, row.landed_oid)
    kept = find_database_name(lock.maintenance_session, row.kept_oid)
    if not row.changing or restored_name is None or kept == row.kept_name:
        return False
    # If the previous database is gone, only an undo can be distinguished from a drop, because other jobs also
    # label the databases that they replace "before".
    was_replaced = names.is_replaced_name(restored_name, REPLACED_LABELS[action])
    return was_replaced and (kept is not None or action == "undo")


def set_swap_flag(row: TargetJob) -> None:
    """Record that an undo, redo or drop is starting, so that an interruption can be detected."""
    row.changing = True
    row.kept_check_at = row.kept_hazards = None  # Afterwards, the job keeps other data.
    row.save(update_fields=["changing", "kept_check_at", "kept_hazards"])


def clear_swap_flag(row: TargetJob) -> None:
    """Record that no undo, redo or drop is in progress."""
    if row.changing:
        row.changing = False
        row.save(update_fields=["changing"])


def record_swap(row: TargetJob, kept_name: str | None, kept_oid: int | None, action: UndoAction) -> None:
    """Record a completed undo or redo. `kept_name` is the database that it has set aside."""
    row.kept_name, row.kept_oid, row.landed_oid = kept_name, kept_oid, row.kept_oid
    row.undone_at = datetime.now(UTC) if action == "undo" else None
    row.changing = False
    restart_keep_period(row)
    row.save(update_fields=["kept_name", "kept_oid", "kept_until", "landed_oid", "undone_at", "changing"])


def clear_previous(row: TargetJob) -> None:
    """Record that the job no longer keeps a previous database or previous rows."""
    row.kept_name = row.kept_oid = row.kept_until = None
    row.changing = False
    row.save(update_fields=["kept_name", "kept_oid", "kept_until", "changing"])


def reconcile_swap(lock: TargetLock, row: TargetJob) -> bool:
    """Update a job's history row after an interrupted undo, redo or drop of its previous database.

    Return whether that operation had taken effect. A drop that was interrupted halfway is completed, because
    that database no longer accepts connections.
    """
    row.refresh_from_db(fields=["changing", "kept_name", "kept_oid", "landed_oid", "undone_at"])
    if not row.changing:
        return False
    action: UndoAction = "redo" if row.undone_at else "undo"
    name = find_database_name(lock.maintenance_session, row.kept_oid)
    if name is None and _was_replaced_since(lock, row, action):
        return detect_completed_swap(lock, row, action)
    if name is None or create.is_half_dropped(lock.maintenance_session, name):
        if name is not None:
            create.drop_database(lock.maintenance_session, name)
        clear_previous(row)
        return True
    return detect_completed_swap(lock, row, action)
