"""Progress display while waiting for a job: a bar on a terminal, otherwise occasional lines."""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Callable
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import OutputWrapper
from django.db import connection
from django.db.utils import InterfaceError, OperationalError

from dashboard.health.problems import live_workers
from dashboard.management.results import no_worker_message
from dashboard.management.text import format_seconds, format_size, printable
from jobs.history import listing
from jobs.history.listing import JobView
from jobs.runtime.progress_state import (
    blocked_message,
    blocking_message,
    cancel_advice,
    displayed_share,
    outage_message,
)

POLL_SECONDS = 0.3
LINE_SECONDS = 10.0
BAR_CELLS = 24
CLEAR_LINE = "\r\x1b[K"


class WaitTimedOut(Exception):
    """The job has not finished in time. `view` is its last known state, if it could be read at all."""

    def __init__(self, view: JobView | None) -> None:
        super().__init__()
        self.view = view


def follow_job(
    job_id: UUID,
    user: User,
    stream: OutputWrapper,
    *,
    quiet: bool,
    timeout: float | None = None,
    check: Callable[[], object] = str,
) -> JobView:
    """Wait for a job to finish and return it, writing its progress to `stream` unless `quiet`.

    Warn once if its queue has no worker, and when a lock blocks it. Keep waiting through an outage of the
    metadata database. Raise `jobs.services.NotFound` if the job is deleted, and `WaitTimedOut` after
    `timeout` seconds. `check` is called after each look at the unfinished job, and may raise.
    """
    display = _SilentDisplay() if quiet else _BarDisplay(stream) if stream.isatty() else _LineDisplay(stream)
    had_worker, blocker, last_seen = True, None, None
    was_blocking = False
    replay_notice = None
    deadline = time.monotonic() + (math.inf if timeout is None else timeout)
    try:
        while True:
            view, has_worker = _poll(user, job_id)
            if view is None:
                display.notice("The metadata database is unreachable. Still waiting for the job.")
            elif view.ended:
                return view
            else:
                check()
                if had_worker and not has_worker:
                    display.notice(no_worker_message(view.queue))
                had_worker = has_worker
                blocker = _report_lock_wait(display, view, blocker)
                was_blocking = _report_blocking(display, view, was_reported=was_blocking)
                replay_notice = _report_replay(display, view, replay_notice)
                display.progress(view)
            last_seen = view or last_seen
            if time.monotonic() >= deadline:
                raise WaitTimedOut(last_seen)
            time.sleep(POLL_SECONDS)
    finally:
        display.close()


def format_progress(view: JobView) -> str:
    """Describe a job's progress in one line."""
    if view.status == "pending":
        return printable(f"queued: {view.error}") if view.error else "queued"
    progress = view.progress
    if blocked_message(progress):
        seconds = progress["blocked"].get("seconds")
        return "blocked by a lock" + (f" for {format_seconds(seconds)}" if isinstance(seconds, int) else "")
    if outage := outage_message(progress):
        return printable(f"waiting for storage: {outage}")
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


def _report_lock_wait(
    display: _SilentDisplay, view: JobView, reported: tuple[Any, Any] | None
) -> tuple[Any, Any] | None:
    """Print a notice if the job's blocking session and table differ from `reported`, and return them.

    The notice is on a separate line, because a progress bar would truncate it.
    """
    running = view.status == "running"
    message = blocked_message(view.progress) if running else ""
    blocker = (
        (view.progress["blocked"].get("pid"), view.progress["blocked"].get("table")) if message else None
    )
    if running and blocker != reported:
        display.notice(printable(message) or "The job is no longer blocked.")
    return blocker


def _report_blocking(display: _SilentDisplay, view: JobView, *, was_reported: bool) -> bool:
    """Print a notice when other sessions start to wait for the job, and return whether any do."""
    message = blocking_message(view.progress) if view.status == "running" else ""
    if message and not was_reported:
        display.notice(f"{printable(message)} {cancel_advice(view.id)}")
    return bool(message)


def _report_replay(display: _SilentDisplay, view: JobView, reported: str | None) -> str | None:
    """Print why a revert replays the WAL, while the user can still cancel it, and return that text."""
    notice = " ".join(view.repair_record.notices)
    if notice and notice != reported:
        display.notice(printable(notice.removeprefix(f"{reported} ")))
    return notice


def _poll(user: User, job_id: UUID) -> tuple[JobView | None, bool]:
    """Return the job and whether its queue has a worker.

    Return (None, True) while the metadata database is unreachable.
    """
    try:
        view = listing.find_job(user, job_id)
        return view, view.status != "pending" or live_workers(view.queue).exists()
    except OperationalError, InterfaceError:
        connection.close()
        return None, True


class _SilentDisplay:
    """A display that prints nothing. Subclasses write with the style `str`, so that stderr is not red."""

    def progress(self, view: JobView) -> None:
        pass

    def notice(self, text: str) -> None:
        pass

    def close(self) -> None:
        pass


class _LineDisplay(_SilentDisplay):
    """A display that prints a line when status, phase or error changes, and every `LINE_SECONDS`."""

    def __init__(self, stream: OutputWrapper) -> None:
        self._stream = stream
        self._state: tuple[Any, ...] = ()
        self._last_notice = ""
        self._due = 0.0

    def progress(self, view: JobView) -> None:
        state = (view.status, view.progress.get("phase"), view.error)
        if state == self._state and time.monotonic() < self._due:
            return
        self._state, self._due = state, time.monotonic() + LINE_SECONDS
        fraction = displayed_share(view.progress)
        self.notice((f"{fraction:.0%} " if fraction is not None else "") + format_progress(view))

    def notice(self, text: str) -> None:
        if text != self._last_notice:
            self._stream.write(text, str)
            self._stream.flush()
        self._last_notice = text


class _BarDisplay(_SilentDisplay):
    """A display that redraws a progress bar on one line of the terminal."""

    def __init__(self, stream: OutputWrapper) -> None:
        self._stream = stream
        self._last_notice = ""

    def progress(self, view: JobView) -> None:
        fraction = displayed_share(view.progress)
        done = round(BAR_CELLS * (fraction or 0))
        bar = f"[{'#' * done}{'-' * (BAR_CELLS - done)}] {fraction or 0:4.0%} "
        line = (bar if fraction is not None else "") + format_progress(view)
        width = shutil.get_terminal_size().columns - 1
        self._stream.write(CLEAR_LINE + line[:width], str, "")
        self._stream.flush()

    def notice(self, text: str) -> None:
        if text != self._last_notice:
            self._stream.write(CLEAR_LINE + text, str)
        self._last_notice = text

    def close(self) -> None:
        self._stream.write(CLEAR_LINE, str, "")
        self._stream.flush()
