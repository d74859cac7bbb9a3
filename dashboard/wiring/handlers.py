"""The code behind each kind of job in `jobs.kinds`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple
from uuid import UUID

from jobs import kinds
from jobs.backup.processor import BackupProcessor
from jobs.drill.enqueue import rerun_drill
from jobs.drill.processor import DrillProcessor
from jobs.drill.recovery.enqueue import rerun_pitr_drill
from jobs.errors import ServiceError
from jobs.kinds import JobKind
from jobs.migrate.enqueue import rerun_migration
from jobs.migrate.processor import MigrationProcessor
from jobs.pitr.base_backup.enqueue import rerun_base_backup
from jobs.pitr.base_backup.processor import BaseBackupProcessor
from jobs.pitr.recovery.enqueue import rerun_recovery
from jobs.pitr.recovery.processor import RecoveryProcessor
from jobs.queue.job import Job
from jobs.repair.enqueue import rerun_repair
from jobs.repair.processor import RepairProcessor
from jobs.restore.enqueue import rerun_restore
from jobs.restore.processor import RestoreProcessor
from jobs.row_history.drill import DrillWithRows
from jobs.row_history.enqueue import rerun_history
from jobs.row_history.processor import HistoryProcessor
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed, Outcome
from jobs.runtime.processor import Processor
from schedules.refresh.enqueue import rerun_refresh
from schedules.refresh.processor import RefreshProcessor
from schedules.services import rerun_backup


class Handler(NamedTuple):
    """`rerun(row, by=user)` enqueues a job like a finished one, and returns its id."""

    processor: Processor
    rerun: Callable[..., UUID]


HANDLERS = {
    kinds.BACKUP: Handler(BackupProcessor(), rerun_backup),
    kinds.BASE_BACKUP: Handler(BaseBackupProcessor(), rerun_base_backup),
    kinds.RESTORE: Handler(RestoreProcessor(), rerun_restore),
    kinds.RECOVERY: Handler(RecoveryProcessor(), rerun_recovery),
    kinds.MIGRATION: Handler(MigrationProcessor(), rerun_migration),
    kinds.DRILL: Handler(DrillProcessor(), rerun_drill),
    kinds.RECOVERY_DRILL: Handler(DrillWithRows(), rerun_pitr_drill),
    kinds.REPAIR: Handler(RepairProcessor(), rerun_repair),
    kinds.WAL_REPAIR: Handler(RepairProcessor(), rerun_repair),
    kinds.PREVIEW: Handler(RepairProcessor(), rerun_repair),
    kinds.WAL_PREVIEW: Handler(RepairProcessor(), rerun_repair),
    kinds.REFRESH: Handler(RefreshProcessor(), rerun_refresh),
    kinds.ROW_HISTORY: Handler(HistoryProcessor(), rerun_history),
}


def handler_of(kind: JobKind) -> Handler:
    """Return a kind's handler. Raise `ServiceError` if only a later release has that kind."""
    if kind not in HANDLERS:
        raise ServiceError(f"This version of pgbr cannot run jobs of the kind {kind.key!r}. Upgrade it.")
    return HANDLERS[kind]


class KindProcessor:
    """The processor of every queue, which passes each job to the processor of its kind."""

    def work(self, job: Job, control: JobControl) -> AbstractContextManager[Outcome]:
        try:
            handler = handler_of(job.kind)
        except ServiceError as error:
            raise JobFailed(str(error)) from None
        return handler.processor.work(job, control)
