"""The registry of job kinds. CONTRIBUTING.md shows how to add one.

A job's kind is not stored. It follows from three things that its payload and its history row both show: the
queue, the mode, and whether the job works on a server with point-in-time recovery (PITR).
"""

from __future__ import annotations

from dataclasses import dataclass
from uuid import UUID

from django.urls import reverse

PITR_KEY = "pitr_server_id"  # Only the payloads of PITR jobs have this key.
REFRESH = "refresh"  # the mode of a schedule's refresh
ROW_HISTORY = "history"  # the mode of a row history


@dataclass(frozen=True)
class JobKind:
    """One kind of job.

    `name` is the `kind` in JSON and in the filter of the Jobs page, where a PITR job counts as its ordinary
    counterpart. `label` is the noun in pages and notifications. `processor` is the dotted path of a
    `jobs.runtime.interface.Processor`, and `rerun` that of a function `(row, *, by)` that enqueues a finished
    job again and returns the new id.
    """

    name: str
    label: str
    queue: str
    processor: str
    rerun: str
    mode: str = ""  # Empty for the kind that takes all other modes of its queue.
    pitr: bool = False  # PITR exposes a whole server, so only superusers see such jobs.
    writes: bool = False  # It changes a target database.
    phases: tuple[str, ...] = ()  # in order, without those that depend on the job's options
    log_name: str = ""  # the `kind` in log lines, if that is not `name`

    @property
    def title(self) -> str:
        return self.label.capitalize()

    @property
    def plural_title(self) -> str:
        if self.title.endswith("y"):
            return self.title.removesuffix("y") + "ies"
        return self.title + ("es" if self.title.endswith("sh") else "s")

    @property
    def modes(self) -> list[str]:
        """The modes that mark the kinds with this name, or none if they take all other modes."""
        return sorted({kind.mode for kind in KINDS if kind.name == self.name and kind.mode})

    def url(self, job_id: UUID | str) -> str:
        """Return the address of a job's page, which also exists while the job is queued."""
        return reverse(f"admin:jobs_{self.queue}job_change", args=[job_id])


_REPLAY = ("unpacking", "verifying", "replaying", "dumping")
KINDS = (
    JobKind(
        name="backup",
        label="backup",
        queue="backup",
        processor="jobs.backup.processor.BackupProcessor",
        rerun="jobs.backup.enqueue.rerun_backup",
        phases=("dumping",),
    ),
    JobKind(
        name="restore",
        label="restore",
        queue="restore",
        processor="jobs.restore.processor.RestoreProcessor",
        rerun="jobs.restore.enqueue.rerun_restore",
        writes=True,
        phases=("reading", "restoring"),
    ),
    JobKind(
        name="migration",
        label="migration",
        queue="migration",
        processor="jobs.migrate.processor.MigrationProcessor",
        rerun="jobs.migrate.enqueue.rerun_migration",
        writes=True,
        phases=("restoring",),
    ),
    JobKind(
        name="drill",
        label="drill",
        queue="restore",
        processor="jobs.drill.processor.DrillProcessor",
        rerun="jobs.drill.enqueue.rerun_drill",
        mode="drill",
        phases=("reading", "restoring", "analyzing", "comparing"),
    ),
    JobKind(
        name="backup",
        label="base backup",
        queue="backup",
        processor="jobs.pitr.base_backup.processor.BaseBackupProcessor",
        rerun="jobs.pitr.base_backup.enqueue.rerun_base_backup",
        pitr=True,
        phases=("checkpoint", "copying", "storing WAL"),
        log_name="base_backup",
    ),
    JobKind(
        name="restore",
        label="recovery",
        queue="restore",
        processor="jobs.pitr.recovery.processor.RecoveryProcessor",
        rerun="jobs.pitr.recovery.enqueue.rerun_recovery",
        pitr=True,
        writes=True,
        phases=(*_REPLAY, "reading", "restoring"),
        log_name="recovery",
    ),
    JobKind(
        name="drill",
        label="recovery drill",
        queue="restore",
        processor="jobs.row_history.drill.DrillWithRows",
        rerun="jobs.drill.recovery.enqueue.rerun_pitr_drill",
        mode="drill",
        pitr=True,
        phases=_REPLAY,
    ),
    *(
        JobKind(
            name="repair",
            label=label,
            queue="restore",
            processor="jobs.repair.processor.RepairProcessor",
            rerun="jobs.repair.enqueue.rerun_repair",
            mode=mode,
            pitr=pitr,
            writes=mode == "repair",
        )
        for mode, label in (("repair", "repair"), ("preview", "repair preview"))
        for pitr in (False, True)
    ),
    JobKind(
        name="refresh",
        label="refresh",
        queue="restore",
        processor="schedules.refresh.processor.RefreshProcessor",
        rerun="schedules.refresh.enqueue.rerun_refresh",
        mode=REFRESH,
        writes=True,
        phases=("reading", "restoring", "scrubbing"),
    ),
    JobKind(
        name="history",
        label="row history",
        queue="restore",
        processor="jobs.row_history.processor.HistoryProcessor",
        rerun="jobs.row_history.enqueue.rerun_history",
        mode=ROW_HISTORY,
        pitr=True,
        phases=("unpacking", "replaying", "reading WAL"),
    ),
)
# The first kind with each name, which stands for the others in filters.
BY_NAME = {kind.name: next(each for each in KINDS if each.name == kind.name) for kind in KINDS}
MARKING_MODES = tuple(dict.fromkeys(kind.mode for kind in KINDS if kind.mode))


def find_kind(queue: str, mode: object, pitr: bool) -> JobKind:
    """Return the kind of a job. `mode` may be any JSON value, because a payload is not validated."""
    matching = [kind for kind in KINDS if kind.queue == queue and kind.mode in ("", mode)]
    return max(matching, key=lambda kind: (kind.mode != "", kind.pitr == pitr))


def kind_of_payload(queue: str, payload: object) -> JobKind:
    return find_kind(queue, payload.get("mode") if isinstance(payload, dict) else None, is_pitr(payload))


def is_pitr(payload: object) -> bool:
    return isinstance(payload, dict) and PITR_KEY in payload
