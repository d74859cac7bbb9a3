"""The notification outbox: collecting events and delivering messages.

These functions run as upkeep tasks. If no upkeep process is alive, the web server runs them.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

from django.db import connection

from jobs import ending
from jobs.backoff import pause_after
from jobs.calling import CallFailed, NoAnswer
from jobs.models import Notification, NotificationTarget
from jobs.notifying import sql
from jobs.notifying.channels import deliver
from jobs.notifying.ended import put_ended
from jobs.notifying.events import listeners
from jobs.notifying.troubles import put_troubles
from jobs.notifying.turn import Turn, turn
from jobs.queue.rows import execute, rows, storable

BATCH, THREADS = 32, 8
ROUND_SECONDS = 20.0  # No delivery starts after this long, because pings use the same thread.
LEASE_SECONDS = 300.0  # longer than a round can take
PATIENCE_SECONDS = 86400.0
FIRST_PAUSE, LONGEST_PAUSE = 30.0, 3600.0
KEEP_DAYS = 30
SILENT = "Not tried: the address did not answer a moment ago."
LATE = "Not tried: other messages took too long."
ENDING = "Not tried: the worker was about to end."
SWITCHED_OFF = "The target or its account was switched off meanwhile."

log = logging.getLogger(__name__)


def collect() -> int:
    """Enqueue notifications for finished jobs, and return their number (upkeep task)."""
    return _look(put_ended)


def watch() -> int:
    """Enqueue notifications for ongoing and resolved problems; return their number (upkeep task)."""
    return _look(put_troubles)


def _look(put: Callable[[Turn, Sequence[NotificationTarget]], int]) -> int:
    if not NotificationTarget.objects.exists():
        return 0
    with turn() as mine:
        return put(mine, listeners()) if mine else 0


def catch_up() -> None:
    """Enqueue all outstanding notifications in the caller's transaction.

    Call this before a channel changes, so that past events are sent under its old settings. For a new
    channel, it records ongoing problems as having begun earlier.
    """
    with turn(wait=True) as mine:
        if mine:
            put_ended(mine, listeners())
            put_troubles(mine, listeners())


def send_due() -> int:
    """Deliver due notifications, and return the number delivered.

    This upkeep task is safe to run in several workers concurrently. A message fails permanently after a day
    of retries. No database connection is held during delivery.
    """
    leased = [row["id"] for row in rows(sql.LEASE, {"batch": BATCH, "lease": LEASE_SECONDS})]
    if not leased:
        return 0
    found = Notification.objects.select_related("target__user").filter(id__in=leased).order_by("at")
    messages = list(found)
    connection.close()
    errors = _deliver([message for message in messages if _is_wanted(message)])
    for message in messages:
        if message.pk in errors:
            _note(message, errors[message.pk])
        else:
            _failed(message, SWITCHED_OFF, patience=0.0)
    return sum(error is None for error in errors.values())


def forget_old() -> int:
    """Delete notifications older than 30 days, and return their number (upkeep task)."""
    return execute(sql.FORGET, {"days": KEEP_DAYS, "batch": 10_000})


def _is_wanted(message: Notification) -> bool:
    return message.target.enabled and message.target.user.is_active


def _deliver(messages: Sequence[Notification]) -> dict[UUID, str | None]:
    """Send messages, and return {message id: error, or None if delivered}.

    Each channel's messages are sent in order, and different channels are served concurrently.
    """
    by_target: dict[UUID, list[Notification]] = defaultdict(list)
    for message in messages:
        by_target[message.target_id].append(message)
    errors: dict[UUID, str | None] = {}
    until = time.monotonic() + ROUND_SECONDS

    def work(theirs: list[Notification]) -> None:
        silent = False
        for message in theirs:
            if silent:
                errors[message.pk] = SILENT
            elif ending.has_begun():
                errors[message.pk] = ENDING
            elif time.monotonic() > until:
                errors[message.pk] = LATE
            else:
                errors[message.pk], silent = _try(message)

    with ThreadPoolExecutor(THREADS, "notification") as pool:
        list(pool.map(work, by_target.values()))
    return errors


def _try(message: Notification) -> tuple[str | None, bool]:
    """Send one message. Return its error or None, and whether the recipient did not respond."""
    try:
        deliver(message)
    except CallFailed as error:
        return str(error), isinstance(error, NoAnswer)
    except Exception as error:
        log.exception("notification %s failed by a defect", message.pk)
        return f"A defect in pgbr ({type(error).__name__}). Please report it.", False
    return None, False


def _note(message: Notification, error: str | None) -> None:
    if error is None:
        execute(sql.SENT, {"id": message.pk, "attempts": message.attempts})
        execute(sql.PROVEN, {"target": message.target_id})
    else:
        _failed(message, error, patience=PATIENCE_SECONDS)


def _failed(message: Notification, error: str, *, patience: float) -> None:
    pause = pause_after(message.attempts, first=FIRST_PAUSE, longest=LONGEST_PAUSE)
    values = {"id": message.pk, "attempts": message.attempts, "error": storable(error)}
    execute(sql.FAILED, values | {"pause": pause, "patience": patience})
