"""The notification outbox: collecting events and delivering messages.

All times come from the database's clock.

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

from jobs.db.sql import execute, fetch_rows, sanitize_text
from jobs.models import Notification, NotificationTarget
from jobs.notifications.channels import deliver
from jobs.notifications.events import active_targets
from jobs.notifications.job_events import enqueue_job_events
from jobs.notifications.problems import enqueue_problem_events
from jobs.notifications.watermark import Watermark, lock_watermark
from jobs.util import shutdown
from jobs.util.backoff import backoff_delay
from jobs.util.http import RequestFailed, RequestTimeout

BATCH_SIZE, THREADS = 32, 8
ROUND_SECONDS = 20.0  # No delivery starts after this long, because pings use the same thread.
LEASE_SECONDS = 300.0  # longer than a round can take
RETRY_SECONDS = 86400.0
MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 30.0, 3600.0
KEEP_DAYS = 30
SKIPPED_UNREACHABLE = "Not tried: the address did not answer a moment ago."
SKIPPED_OUT_OF_TIME = "Not tried: other messages took too long."
SKIPPED_SHUTDOWN = "Not tried: the worker was about to end."
TARGET_DISABLED = "The target or its account was switched off meanwhile."

log = logging.getLogger(__name__)

# Messages about one problem are delivered in order: while one is pending or being sent, the next waits.
LEASE = """
WITH owed AS MATERIALIZED (
    SELECT message.id
    FROM notifications AS message
    WHERE message.next_attempt_at <= now()
      AND NOT EXISTS (
          SELECT FROM notifications AS earlier
          WHERE earlier.thread = message.thread AND earlier.target_id = message.target_id
            AND earlier.at < message.at AND earlier.next_attempt_at IS NOT NULL
      )
    ORDER BY message.next_attempt_at, message.at
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
UPDATE notifications AS message
SET attempts = message.attempts + 1, next_attempt_at = now() + make_interval(secs => %(lease)s)
FROM owed
WHERE message.id = owed.id
RETURNING message.id
"""

# Matching on attempts ensures that only the current lease holder records a result.
SENT = """
UPDATE notifications
SET sent_at = now(), next_attempt_at = NULL, error = NULL
WHERE id = %(id)s AND attempts = %(attempts)s AND next_attempt_at IS NOT NULL
"""

FAILED = """
UPDATE notifications
SET error = %(error)s,
    next_attempt_at = CASE
        WHEN now() + make_interval(secs => %(pause)s) < created_at + make_interval(secs => %(patience)s)
        THEN now() + make_interval(secs => %(pause)s)
    END
WHERE id = %(id)s AND attempts = %(attempts)s AND next_attempt_at IS NOT NULL
"""

MARK_TARGET_VERIFIED = """
UPDATE notification_targets SET proven_at = now() WHERE id = %(target)s AND proven_at IS NULL
"""

PURGE = """
WITH old AS MATERIALIZED (
    SELECT id
    FROM notifications
    WHERE created_at < now() - make_interval(days => %(days)s)
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
DELETE FROM notifications AS message USING old WHERE message.id = old.id
"""


def collect_job_events() -> int:
    """Enqueue notifications for finished jobs, and return their number (upkeep task)."""
    return _scan(enqueue_job_events)


def collect_problems() -> int:
    """Enqueue notifications for ongoing and resolved problems; return their number (upkeep task)."""
    return _scan(enqueue_problem_events)


def _scan(put: Callable[[Watermark, Sequence[NotificationTarget]], int]) -> int:
    if not NotificationTarget.objects.exists():
        return 0
    with lock_watermark() as mine:
        return put(mine, active_targets()) if mine else 0


def catch_up() -> None:
    """Enqueue all outstanding notifications in the caller's transaction.

    Call this before a channel changes, so that past events are sent under its old settings. For a new
    channel, it records ongoing problems as having begun earlier.
    """
    with lock_watermark(wait=True) as mine:
        if mine:
            enqueue_job_events(mine, active_targets())
            enqueue_problem_events(mine, active_targets())


def send_due() -> int:
    """Deliver due notifications, and return the number delivered.

    This upkeep task is safe to run in several workers concurrently. A message fails permanently after a day
    of retries. No database connection is held during delivery.
    """
    leased = [row["id"] for row in fetch_rows(LEASE, {"batch": BATCH_SIZE, "lease": LEASE_SECONDS})]
    if not leased:
        return 0
    found = Notification.objects.select_related("target__user").filter(id__in=leased).order_by("at")
    messages = list(found)
    connection.close()
    errors = _deliver_all([message for message in messages if _is_target_enabled(message)])
    for message in messages:
        if message.pk in errors:
            _record_result(message, errors[message.pk])
        else:
            _record_failure(message, TARGET_DISABLED, patience=0.0)
    return sum(error is None for error in errors.values())


def purge_old() -> int:
    """Delete notifications older than 30 days, and return their number (upkeep task)."""
    return execute(PURGE, {"days": KEEP_DAYS, "batch": 10_000})


def _is_target_enabled(message: Notification) -> bool:
    return message.target.enabled and message.target.user.is_active


def _deliver_all(messages: Sequence[Notification]) -> dict[UUID, str | None]:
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
                errors[message.pk] = SKIPPED_UNREACHABLE
            elif shutdown.is_requested():
                errors[message.pk] = SKIPPED_SHUTDOWN
            elif time.monotonic() > until:
                errors[message.pk] = SKIPPED_OUT_OF_TIME
            else:
                errors[message.pk], silent = _try_deliver(message)

    with ThreadPoolExecutor(THREADS, "notification") as pool:
        list(pool.map(work, by_target.values()))
    return errors


def _try_deliver(message: Notification) -> tuple[str | None, bool]:
    """Send one message. Return its error or None, and whether the recipient did not respond."""
    try:
        deliver(message)
    except RequestFailed as error:
        return str(error), isinstance(error, RequestTimeout)
    except Exception as error:
        log.exception("notification %s failed by a defect", message.pk)
        return f"A defect in pgbr ({type(error).__name__}). Please report it.", False
    return None, False


def _record_result(message: Notification, error: str | None) -> None:
    if error is None:
        execute(SENT, {"id": message.pk, "attempts": message.attempts})
        execute(MARK_TARGET_VERIFIED, {"target": message.target_id})
    else:
        _record_failure(message, error, patience=RETRY_SECONDS)


def _record_failure(message: Notification, error: str, *, patience: float) -> None:
    pause = backoff_delay(message.attempts, first=MIN_BACKOFF_SECONDS, longest=MAX_BACKOFF_SECONDS)
    values = {"id": message.pk, "attempts": message.attempts, "error": sanitize_text(error)}
    execute(FAILED, values | {"pause": pause, "patience": patience})
