"""Progress display while waiting for a job: a bar on a terminal, otherwise occasional lines."""

from __future__ import annotations

import shutil
import time
from collections.abc import Mapping
from typing import Any, Protocol
from uuid import UUID

from django.contrib.auth.models import User
from django.db import connection
from django.db.utils import InterfaceError, OperationalError

from jobs.health.problems import live_workers
from jobs.management import listing
from jobs.management.listing import JobView
from jobs.management.text import format_seconds, format_size, printable

POLL_SECONDS = 0.3
LINE_SECONDS = 10.0
BAR_CELLS = 24
CLEAR_LINE = "\r\x1b[K"


class Stream(Protocol):
    """The part of Django's OutputWrapper interface that the progress display uses."""

    def write(self, msg: str = "", style_func: Any = None, ending: str | None = None) -> None: ...

    def flush(self) -> None: ...


def follow_job(job_id: UUID, user: User, stream: Stream, *, terminal: bool, quiet: bool = False) -> JobView:
    """Wait for a job to finish and return it, writing its progress to `stream` unless `quiet`.

    Warn once if its queue has no worker. Keep waiting through an outage of the metadata database. Raise
    `jobs.services.NotFound` if the job is deleted.
    """
    shown = _SilentDisplay() if quiet else _BarDisplay(stream) if terminal else _LineDisplay(stream)
    alone = False
    try:
        while True:
            view, alive = _poll(user, job_id)
            if view is not None and view.ended:
                return view
            if view is not None:
                if not alive and not alone:
                    shown.remark(listing.no_worker_message(view.queue))
                alone = not alive
                shown.progress(view)
            else:
                shown.remark("pgbr's own database does not answer; still waiting.")
            time.sleep(POLL_SECONDS)
    finally:
        shown.close()


def format_progress(view: JobView) -> str:
    """Describe a job's progress in one line."""
    if view.status == "pending":
        return f"pending{f': {view.error}' if view.error else ''}"
    progress = view.progress
    parts = [str(progress.get("phase") or "running")]
    if isinstance(progress.get("bytes"), int | float) and progress["bytes"]:
        parts.append(format_size(int(progress["bytes"])))
    if isinstance(progress.get("rate"), int | float) and progress["rate"]:
        parts.append(f"{format_size(int(progress['rate']))}/s")
    if isinstance(progress.get("eta"), int | float):
        parts.append(f"{format_seconds(progress['eta'])} left")
    if progress.get("table"):
        parts.append(str(progress["table"]))
    return printable(", ".join(parts))


def _poll(user: User, job_id: UUID) -> tuple[JobView | None, bool]:
    """Return the job and whether its queue has a worker.

    Return (None, True) while the metadata database is unreachable.
    """
    try:
        connection.close_if_unusable_or_obsolete()
        view = listing.find_job(user, job_id)
        return view, view.status != "pending" or live_workers(view.queue).exists()
    except (OperationalError, InterfaceError):
        connection.close()
        return None, True


def _unstyled(text: str) -> str:
    return text


class _SilentDisplay:
    def progress(self, view: JobView) -> None:
        pass

    def remark(self, text: str) -> None:
        pass

    def close(self) -> None:
        pass


class _LineDisplay(_SilentDisplay):
    """A display that prints a line when status, phase or error changes, and every `LINE_SECONDS`."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._kind: tuple[Any, ...] = ()
        self._said = ""
        self._due = 0.0

    def progress(self, view: JobView) -> None:
        kind = (view.status, view.progress.get("phase"), view.error)
        if kind == self._kind and time.monotonic() < self._due:
            return
        self._kind, self._due = kind, time.monotonic() + LINE_SECONDS
        share = _fraction_done(view.progress)
        self.remark((f"{share:.0%} " if share is not None else "") + format_progress(view))

    def remark(self, text: str) -> None:
        if text != self._said:
            self._stream.write(text, _unstyled)
            self._stream.flush()
        self._said = text


class _BarDisplay(_SilentDisplay):
    """A display that redraws a progress bar on one line of the terminal."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._said = ""

    def progress(self, view: JobView) -> None:
        share = _fraction_done(view.progress)
        done = round(BAR_CELLS * (share or 0))
        bar = f"[{'#' * done}{'-' * (BAR_CELLS - done)}] {share or 0:4.0%} "
        line = (bar if share is not None else "") + format_progress(view)
        width = shutil.get_terminal_size().columns - 1
        self._stream.write(CLEAR_LINE + line[:width], _unstyled, "")
        self._stream.flush()

    def remark(self, text: str) -> None:
        if text != self._said:
            self._stream.write(CLEAR_LINE + text, _unstyled)
        self._said = text

    def close(self) -> None:
        self._stream.write(CLEAR_LINE, _unstyled, "")
        self._stream.flush()


def _fraction_done(progress: Mapping[str, Any]) -> float | None:
    share = progress.get("share")
    return min(1.0, max(0.0, float(share))) if isinstance(share, int | float) else None
