"""The kinds of job, and what differs between them. CONTRIBUTING.md shows how to add one.

A job's rows in the queue and in the history store the `key` of its kind. `dashboard.wiring.handlers` has the
code that runs each kind.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from uuid import UUID

from django.urls import reverse

PITR_KEY = "pitr_server_id"  # The payloads of PITR jobs name their server under this key.


@dataclass(frozen=True)
class JobKind:
    """One kind of job.

    `key` is stored, so it must never change. `name` is the `kind` in JSON and in the filter of the Jobs page,
    where a job with point-in-time recovery (PITR) counts as its ordinary counterpart. `label` is the noun in
    pages and notifications.
    """

    key: str
    name: str
    label: str
    queue: str = "restore"
    mode: str = ""  # the `mode` of all its jobs, unless the user chooses one
    pitr: bool = False  # PITR exposes a whole server, so only superusers see such jobs.
    writes: bool = False  # It changes a target database.
    names_target: bool = False  # It is named after its target although it does not change it.
    preposition: str = "of"  # as in "restore into shop"
    reports_success: bool = True  # Channels can be notified of its success.
    undo_warning: str = ""
    phases: tuple[str, ...] = ()  # in order, without those that depend on the job's options
    log_name: str = ""  # the `kind` in log lines, if that is not `name`

    def __str__(self) -> str:
        return self.key

    @property
    def title(self) -> str:
        return self.label.capitalize()

    @property
    def plural_title(self) -> str:
        if self.title.endswith("y"):
            return self.title.removesuffix("y") + "ies"
        return self.title + ("es" if self.title.endswith("sh") else "s")

    def url(self, job_id: UUID | str) -> str:
        """Return the address of a job's page, which also exists while the job is queued."""
        return reverse(f"admin:jobs_{self.queue}job_change", args=[job_id])


KINDS: dict[str, JobKind] = {}


def _add(kind: JobKind) -> JobKind:
    KINDS[kind.key] = kind
    return kind


_LOAD = ("reading", "restoring")
_REPLAY = ("unpacking", "verifying", "replaying", "dumping")

BACKUP = _add(JobKind("backup", "backup", "backup", queue="backup", phases=("dumping",)))
RESTORE = _add(JobKind("restore", "restore", "restore", writes=True, preposition="into", phases=_LOAD))
MIGRATION = _add(
    replace(
        RESTORE,
        key="migration",
        name="migration",
        label="migration",
        queue="migration",
        phases=("restoring",),
    )
)
DRILL = _add(JobKind("drill", "drill", "drill", mode="drill", phases=(*_LOAD, "analyzing", "comparing")))
BASE_BACKUP = _add(
    replace(
        BACKUP,
        key="base_backup",
        label="base backup",
        pitr=True,
        phases=("checkpoint", "copying", "storing WAL"),
        log_name="base_backup",
    )
)
RECOVERY = _add(
    replace(RESTORE, key="recovery", label="recovery", pitr=True, phases=_REPLAY + _LOAD, log_name="recovery")
)
RECOVERY_DRILL = _add(replace(DRILL, key="recovery_drill", label="recovery drill", pitr=True, phases=_REPLAY))
REPAIR = _add(JobKind("repair", "repair", "repair", mode="repair", writes=True))
WAL_REPAIR = _add(replace(REPAIR, key="wal_repair", pitr=True))
PREVIEW = _add(
    JobKind("preview", "repair", "repair preview", mode="preview", names_target=True, reports_success=False)
)
WAL_PREVIEW = _add(replace(PREVIEW, key="wal_preview", pitr=True))
REFRESH = _add(
    JobKind(
        "refresh",
        "refresh",
        "refresh",
        mode="refresh",
        writes=True,
        preposition="into",
        undo_warning="The data from before the refresh may hold values that were not scrubbed",
        phases=(*_LOAD, "scrubbing"),
    )
)
ROW_HISTORY = _add(
    JobKind(
        "row_history",
        "history",
        "row history",
        mode="history",
        pitr=True,
        names_target=True,
        reports_success=False,
        phases=("unpacking", "replaying", "reading WAL"),
    )
)

DRILLS = (DRILL, RECOVERY_DRILL)
REPAIRS = (REPAIR, WAL_REPAIR)
PREVIEWS = (PREVIEW, WAL_PREVIEW)
# The kinds that users other than superusers may see. Those of a later release are not among them.
UNRESTRICTED = [kind for kind in KINDS.values() if not kind.pitr]
# The first kind with each name, which stands for the others in filters.
BY_NAME = {
    kind.name: next(each for each in KINDS.values() if each.name == kind.name) for kind in KINDS.values()
}


def stored_kind(key: str) -> JobKind:
    """Return the kind with a stored key. During an upgrade, that may be one of the next release."""
    return KINDS.get(key) or JobKind(key, key, key, pitr=True)
