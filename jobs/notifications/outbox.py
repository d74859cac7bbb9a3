"""The notification outbox, from which messages are delivered.

All times come from the database's clock.

These functions run as upkeep tasks. If no upkeep process is alive, the web server runs them.
"""

from __future__ import annotations

import time
from functools import partial
from uuid import UUID

from django.db import connection

from jobs.metadata.outbox import SKIPPED_SHUTDOWN, Outbox, send_grouped
from jobs.metadata.sql import execute, fetch_rows
from jobs.models import Notification
from jobs.notifications import destructive_outbox
from jobs.notifications.channel_senders import deliver
from pgbr.util import shutdown
from pgbr.util.http import RequestFailed, RequestTimeout

BATCH_SIZE, THREADS = 32, 8
ROUND_SECONDS = 20.0  # No delivery starts after this long, because pings use the same thread.
LEASE_SECONDS = 300.0  # longer than a round can take
OUTBOX = Outbox("notifications", first_retry=30.0, max_retry=3600.0, retry_window=86400.0)
SKIPPED_UNREACHABLE = "Postponed because the previous message to this channel timed out."
SKIPPED_OUT_OF_TIME = "Postponed because other messages took too long."
TARGET_DISABLED = "Not sent because the channel or its user was disabled."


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

MARK_TARGET_VERIFIED = """
UPDATE notification_targets SET proven_at = now() WHERE id = %(target)s AND proven_at IS NULL
"""


def send_due() -> int:
    """Deliver due notifications, and return the number delivered.

    This upkeep task is safe to run in several workers concurrently. A message fails permanently after a day
    of retries. No database connection is held during delivery.
    """
    leased = [row["id"] for row in fetch_rows(LEASE, {"batch": BATCH_SIZE, "lease": LEASE_SECONDS})]
    notices = destructive_outbox.lease_due(BATCH_SIZE, LEASE_SECONDS)
    if not (leased or notices):
        return 0
    messages = list(Notification.objects.select_related("target__user").filter(id__in=leased).order_by("at"))
    connection.close()
    enabled = [message for message in messages if message.target.enabled and message.target.user.is_active]
    send = partial(_send_one, unreachable=set(), deadline=time.monotonic() + ROUND_SECONDS)
    errors = send_grouped(notices + enabled, send, lambda message: message.target_id, THREADS, "notification")
    for notice in notices:
        destructive_outbox.record_result(notice, errors[notice])
    for message in messages:
        if message not in errors:
            OUTBOX.record_failure(message.pk, message.attempts, TARGET_DISABLED, retry=False)
        elif (error := errors[message]) is not None:
            OUTBOX.record_failure(message.pk, message.attempts, error)
        else:
            OUTBOX.record_sent(message.pk, message.attempts)
            execute(MARK_TARGET_VERIFIED, {"target": message.target_id})
    return sum(error is None for error in errors.values())


def purge_old() -> int:
    """Delete notifications older than 30 days, and return their number (upkeep task)."""
    return OUTBOX.purge() + destructive_outbox.purge()


def _send_one(message: Notification, unreachable: set[UUID], deadline: float) -> str | None:
    """Send one notification and return its error message, or None if it was delivered.

    A channel that times out is added to `unreachable`, and its remaining messages are skipped.
    """
    if message.target_id in unreachable:
        return SKIPPED_UNREACHABLE
    if shutdown.is_requested():
        return SKIPPED_SHUTDOWN
    if time.monotonic() > deadline:
        return SKIPPED_OUT_OF_TIME
    try:
        deliver(message)
    except RequestFailed as error:
        if isinstance(error, RequestTimeout):
            unreachable.add(message.target_id)
        return str(error)
    return None
