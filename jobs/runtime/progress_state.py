"""The progress of a running job, shared by the threads that measure it and look for lock waits."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any
from uuid import UUID

from pgbr.invocation import command
from pgbr.postgres.introspect.blocking_sessions import LockWait
from pgbr.util.text import format_duration, pluralize

# The figures that change only when work gets done, unlike the rate and the ETA.
MOVEMENT_KEYS = ("phase", "bytes", "table", "tables_done")


@dataclass(frozen=True)
class Blocking:
    """A dump's lock on `table` that other sessions have been waiting for. It never holds query text."""

    database: str
    table: str
    sessions: int
    seconds: int

    @property
    def message(self) -> str:
        return (
            f'The dump has blocked {self.table} in database "{self.database}" for '
            f"{format_duration(self.seconds)}, with {pluralize(self.sessions, 'session')} waiting."
        )


class ProgressState:
    """A job's latest progress figures, when they last advanced, who blocks it, and whom it blocks.

    `moved_at` is a `time.monotonic` value. Hold `saving` from `as_json` until the result is written, so that
    an older state cannot overwrite a newer one. `copied` has the fraction of its rows that a dump has read
    of each table in progress. `outage` is the error of a storage that the job is waiting for.
    """

    def __init__(self) -> None:
        self.moved_at = time.monotonic()
        self.lock_wait: LockWait | None = None
        self.blocking: Blocking | None = None
        self.outage = ""
        self.copied: dict[str, float] = {}
        self.saving = threading.Lock()
        self._figures: dict[str, Any] = {}
        self._lock = threading.Lock()

    def update(self, figures: dict[str, Any]) -> None:
        """Record new figures. A job that has advanced since the previous ones is no longer blocked."""
        with self._lock:
            if any(figures.get(key) != self._figures.get(key) for key in MOVEMENT_KEYS):
                self.moved_at = time.monotonic()
                if self._figures:
                    self.lock_wait = None
            self._figures = figures

    def set_lock_wait(self, wait: LockWait | None, *, searched_at: float) -> None:
        """Record the result of a search, unless the job has advanced since the search began."""
        with self._lock:
            if self.moved_at <= searched_at:
                self.lock_wait = wait

    def as_json(self) -> dict[str, Any]:
        """Return the value of the history row's `progress` column."""
        with self._lock:
            progress = dict(self._figures)
            if self.lock_wait:
                progress["blocked"] = self.lock_wait.as_json()
            if blocking := self.blocking:
                progress["blocking"] = asdict(blocking) | {"message": blocking.message}
            if outage := self.outage:
                progress["outage"] = {"message": outage}
            return progress


def displayed_share(progress: Mapping[str, Any]) -> float | None:
    """Return the completed fraction in a `progress` column, or None if it is unknown or invalid."""
    share = progress.get("share")
    if progress.get("share_unknown") or isinstance(share, bool) or not isinstance(share, int | float):
        return None
    return min(share, 1.0) if 0 <= share < math.inf else None


def blocked_message(progress: object) -> str:
    """Return the description of the lock wait in a `progress` column, or "". Any JSON is tolerated."""
    return _message(progress, "blocked")


def blocking_message(progress: object) -> str:
    """Return the description of the sessions that wait for the job in a `progress` column, or ""."""
    return _message(progress, "blocking")


def outage_message(progress: object) -> str:
    """Return the error of the storage that the job is waiting for in a `progress` column, or ""."""
    return _message(progress, "outage")


def cancel_advice(job_id: UUID) -> str:
    """Return what to do about the sessions that wait for a job, for readers outside the dashboard."""
    return f"To release the table before the dump ends, cancel the job: `{command(f'job cancel {job_id}')}`."


def _message(progress: object, key: str) -> str:
    entry = progress.get(key) if isinstance(progress, dict) else None
    message = entry.get("message") if isinstance(entry, dict) else None
    return message if isinstance(message, str) else ""
