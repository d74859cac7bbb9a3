"""Progress of a running job for display. Tolerates any JSON in the row's progress column."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from dashboard.pages.common import formats
from jobs.kinds import REPAIRS
from jobs.models import BackupJob, HistoryRow, MigrationJob, WritingRow
from jobs.runtime.progress_state import blocked_message, blocking_message, displayed_share, outage_message
from pgbr.postgres.dump.flags import DumpFlags

PHASE_LABELS = {
    "dumping": "dumping",
    "storing": "storing",
    "checkpoint": "waiting for a checkpoint",
    "copying": "copying",
    "storing WAL": "waiting for its WAL to be stored",
    "reading": "reading the archive",
    "restoring": "restoring",
    "scrubbing": "running the refresh SQL",
    "analyzing": "analyzing",
    "changing names": "renaming",
    "comparing": "comparing",
    "done": "finishing",
    "unpacking": "unpacking the base backup",
    "verifying": "verifying",
    "replaying": "replaying WAL",
}
TOOL_MESSAGE = re.compile(r"[a-z]+ing ")
RENAMING_MODES = ("new", "replace", "refresh")  # Modes that restore under a temporary name and then rename.


@dataclass(frozen=True)
class Phase:
    """One phase of a job. `state` is "past", "now" or "to come"."""

    label: str
    state: str


@dataclass(frozen=True)
class JobProgress:
    """The progress of a running job.

    `share` is the completed fraction, or None if it is unknown. `figures` holds the formatted statistics that
    are shown next to the progress bar. `blocked` describes the lock that the job is waiting for, if any.
    `lock_timeout` is a backup's lock wait timeout in seconds, or 0 if it has none or the job is not a backup.
    `blocking` describes the sessions that are waiting for the job, if any. `outage` is the error of a
    storage that the job is waiting for.
    """

    share: float | None
    phase: str
    table: str
    figures: list[str]
    phases: list[Phase]
    blocked: str
    lock_timeout: float
    blocking: str = ""
    outage: str = ""

    @property
    def percent(self) -> str:
        return "" if self.share is None else f"{int(self.share * 100)} %"

    @property
    def what(self) -> str:
        """Describe the current step, such as "dumping public.orders".

        The phase is omitted if the step is a tool's own message, such as "reading schemas".
        """
        if not self.table:
            return self.phase
        return self.table if TOOL_MESSAGE.match(self.table) else f"{self.phase} {self.table}"


def job_progress(row: HistoryRow) -> JobProgress:
    progress = row.progress if isinstance(row.progress, dict) else {}
    phase = str(progress.get("phase") or "")
    return JobProgress(
        share=displayed_share(progress),
        phase=PHASE_LABELS.get(phase, phase) or "starting",
        table=str(progress.get("table") or ""),
        figures=list(_format_statistics(progress)),
        phases=_phase_states(row, phase),
        blocked=blocked_message(progress),
        lock_timeout=_lock_timeout(row),
        blocking=blocking_message(progress),
        outage=outage_message(progress),
    )


def _lock_timeout(row: HistoryRow) -> float:
    if not isinstance(row, BackupJob) or not isinstance(row.flags, dict):
        return 0
    return _valid_number(row.flags.get("lock_wait_timeout", DumpFlags().lock_wait_timeout)) or 0


def _format_statistics(progress: dict[str, Any]) -> Any:
    count = _valid_number(progress.get("bytes"))
    if count:
        yield formats.size(count)
    rate = _valid_number(progress.get("rate"))
    if rate:
        yield f"{formats.size(rate)}/s"
    left = _valid_number(progress.get("eta"))
    if left is not None and not blocked_message(progress) and not outage_message(progress):
        yield f"about {formats.duration(left)} left" if left >= 1 else "nearly done"
    done, total = _valid_number(progress.get("tables_done")), _valid_number(progress.get("tables"))
    if done is not None and total:
        noun = "table" if total == 1 else "tables"
        yield f"{int(done)} of {int(total)} {noun}"
    errors = _valid_number(progress.get("errors"))
    if errors:
        noun = "error" if errors == 1 else "errors"
        yield f"{int(errors)} {noun} so far"


def _phase_states(row: HistoryRow, now: str) -> list[Phase]:
    """Return the job's phases with their states, or an empty list if it has only one phase."""
    phases = _expected_phases(row)
    if now not in phases or len(phases) < 2:
        return []
    current = phases.index(now)
    found: list[Phase] = []
    for index, name in enumerate(phases):
        if index < current:
            state = "past"
        elif index == current:
            state = "now"
        else:
            state = "to come"
        found.append(Phase(PHASE_LABELS.get(name, name), state))
    return found


def _expected_phases(row: HistoryRow) -> list[str]:
    flags = row.flags if isinstance(row.flags, dict) else {}
    phases = list(row.kind.phases)
    if isinstance(row, BackupJob) and flags.get("format") == "directory":
        return [*phases, "storing"]
    if not (isinstance(row, WritingRow) and row.kind.writes) or row.kind in REPAIRS:
        return phases
    first = ["dumping"] if flags.get("staged") else []
    restore = flags.get("restore") if isinstance(row, MigrationJob) else flags
    analyzes = not isinstance(restore, dict) or restore.get("analyze", True)
    last = "changing names" if row.mode in RENAMING_MODES else "done"
    return [*first, *phases, *(["analyzing"] if analyzes else []), last]


def _valid_number(value: Any) -> float | None:
    known = isinstance(value, int | float) and not isinstance(value, bool)
    return value if known and 0 <= value < 1e18 else None
