"""Previewing and applying changes as a job that holds the target's lock."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, NamedTuple

from jobs.models.history import RestoreJob, WritingRow
from jobs.queue.job import Job
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.report import HasConflicts, RepairReport
from jobs.repair.engine.operations import journal_report, prepare_changes
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.previewing import preview_changes
from jobs.repair.engine.repeats import refuse_applied
from jobs.repair.engine.tables.errors import without_values
from jobs.restore.tables.in_place_restore import UNCHANGED, find_committed, undo_columns
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import FailedAtTarget, JobFailed
from jobs.target import sessions
from jobs.target.commit import WILL_CHECK, CommitUnknown, commit_at_target
from jobs.target.destination import save_history
from jobs.target.lock import TargetLock
from jobs.target.tables.transaction import LockTimeout, exit_without_standby, has_journal
from pgbr.postgres.client import undo_names
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.restore.flags import RestoreFlags

LOCK_ADVICE = "Try again when that session has finished, or raise `--lock-timeout`."
COMMIT_UNKNOWN = f"The rows are either fully repaired or unchanged. {WILL_CHECK}"


class AppliedRepair(NamedTuple):
    """The result of a repair: the columns for its history row, and its report."""

    columns: dict[str, Any]
    report: RepairReport


def preview_repair(
    lock: TargetLock, control: JobControl, changes: Changes, flags: RestoreFlags, policy: Policy
) -> RepairReport:
    with _session(lock, control) as session, _unchanged_on_failure(lock, control):
        return preview_changes(session, changes, flags, policy)


def apply_repair(
    job: Job, lock: TargetLock, control: JobControl, changes: Changes, flags: RestoreFlags, policy: Policy
) -> AppliedRepair:
    """Make and commit the changes. Return the columns for the history row, and the report.

    Raises `HasConflicts`, `JobFailed` or `Stopped`.
    """
    name = undo_names.undo_schema_name(job.id)
    # With this name, another worker finds out whether the transaction was committed.
    save_history(job, control, temporary_name=name)
    lock.session_group.begin_writing()
    with _session(lock, control) as session:
        with _unchanged_on_failure(lock, control):
            connect = partial(_session, lock, control)
            report, oid = prepare_changes(
                session, changes, flags, policy, name, lock.any_session, connect, control.risks
            )
            control.check()
            lock.confirm()
        if oid is None:
            return AppliedRepair({"temporary_name": None}, report)
        with _unchanged_on_failure(lock, control), without_values("The commit"):
            exit_without_standby(session)
            commit_at_target(lock, session, COMMIT_UNKNOWN, partial(has_journal, flags, name, oid, 0))
    return AppliedRepair(undo_columns(name, oid, flags), report)


def committed_repair(lock: TargetLock, row: WritingRow) -> AppliedRepair | None:
    """Return what `apply_repair` would have returned, if a repair was committed but not recorded."""
    if (found := find_committed(lock, row)) is None:
        return None
    columns = undo_columns(found.journal.name, found.oid, RestoreFlags.from_dict(row.flags))
    return AppliedRepair(columns, journal_report(found.journal))


def refuse_unrecorded(lock: TargetLock, others: Iterable[RestoreJob]) -> None:
    """Raise `Conflict` if one of the jobs that `refuse_repeat` returned has in fact committed."""
    for other in others:
        # Its worker may have died with a COMMIT under way.
        sessions.terminate_own_sessions(lock.any_session, f"pgbr/{other.id}", lambda: None)
        if committed := committed_repair(lock, other):
            refuse_applied(other, committed.report)


@contextmanager
def _session(lock: TargetLock, control: JobControl) -> Iterator[Session]:
    with as_job_failure(control, lock.conninfo.secrets):
        session = lock.open_session(lock.name)
    cancel = partial(sessions.cancel_statement, session)
    with closing(session), control.kill_on_stop(cancel), lock.kill_on_loss(cancel):
        yield session


@contextmanager
def _unchanged_on_failure(lock: TargetLock, control: JobControl) -> Iterator[None]:
    try:
        with as_job_failure(control, lock.conninfo.secrets):
            yield
    except CommitUnknown:
        raise
    except HasConflicts as conflicts:
        conflicts.values["temporary_name"] = None
        raise
    except JobFailed as failure:
        control.check()
        cause = "The session that held the lock on the target was lost." if lock.lost else failure
        advice = f" {LOCK_ADVICE}" if isinstance(failure, LockTimeout) else ""
        raise FailedAtTarget(f"{cause} {UNCHANGED}{advice}", temporary_name=None) from failure
