"""Delivery, retries and expiry for tables of outgoing messages, such as pings and notifications.

Each outbox has its own lease statement, because the ordering rules differ. That statement must increment
`attempts`. All times come from the database's clock.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from uuid import UUID

from jobs.metadata.sql import DELETE_BATCH_SIZE, execute, sanitize_text
from pgbr.util.backoff import backoff_delay

KEEP_DAYS = 30
SKIPPED_SHUTDOWN = "Not sent, because the worker was shutting down."

log = logging.getLogger(__name__)

# Matching on attempts ensures that only the current lease holder records a result.
SENT = """
UPDATE {table}
SET sent_at = now(), next_attempt_at = NULL, error = NULL
WHERE id = %(id)s AND attempts = %(attempts)s AND next_attempt_at IS NOT NULL
"""

FAILED = """
UPDATE {table}
SET error = %(error)s,
    next_attempt_at = CASE
        WHEN now() + make_interval(secs => %(delay)s) < created_at + make_interval(secs => %(window)s)
        THEN now() + make_interval(secs => %(delay)s)
    END
WHERE id = %(id)s AND attempts = %(attempts)s AND next_attempt_at IS NOT NULL
"""

PURGE = """
WITH old AS MATERIALIZED (
    SELECT id
    FROM {table}
    WHERE created_at < now() - make_interval(days => %(days)s)
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
DELETE FROM {table} AS message USING old WHERE message.id = old.id
"""


@dataclass(frozen=True)
class Outbox:
    """A table of outgoing messages and its retry policy, in seconds.

    The delay between attempts doubles from `first_retry` up to `max_retry`. A message fails permanently once
    its next attempt would be more than `retry_window` after its creation.
    """

    table: str
    first_retry: float
    max_retry: float
    retry_window: float

    def record_sent(self, message_id: UUID, attempts: int) -> None:
        """Mark a message as delivered, unless it has been leased again since attempt number `attempts`."""
        execute(SENT.format(table=self.table), {"id": message_id, "attempts": attempts})

    def record_failure(self, message_id: UUID, attempts: int, error: str, *, retry: bool = True) -> None:
        """Store a message's error and schedule its retry, if any, unless it has been leased again."""
        delay = backoff_delay(attempts, first=self.first_retry, longest=self.max_retry)
        window = self.retry_window if retry else 0.0
        error = sanitize_text(error)  # It may quote the remote server's response.
        values = {"id": message_id, "attempts": attempts, "error": error, "delay": delay, "window": window}
        execute(FAILED.format(table=self.table), values)

    def purge(self) -> int:
        """Delete one batch of messages older than `KEEP_DAYS`, and return their number."""
        return execute(PURGE.format(table=self.table), {"days": KEEP_DAYS, "batch": DELETE_BATCH_SIZE})


def send_grouped[M](
    messages: Iterable[M], send: Callable[[M], str | None], key: Callable[[M], UUID], threads: int, name: str
) -> dict[M, str | None]:
    """Call `send` for each message, and return its result for each: an error, or None if delivered.

    Messages with the same `key` are sent in order. Others are sent concurrently, in threads called `name`.
    An exception from `send` is logged and becomes that message's error, so the other results are kept.
    """
    groups: dict[UUID, list[M]] = defaultdict(list)
    for message in messages:
        groups[key(message)].append(message)
    errors: dict[M, str | None] = {}

    def send_group(group: list[M]) -> None:
        for message in group:
            try:
                errors[message] = send(message)
            except Exception as error:
                log.exception("sending a %s for %s failed with an internal error", name, key(message))
                errors[message] = f"Internal error in pgbr ({type(error).__name__}). Please report this bug."

    with ThreadPoolExecutor(threads, name) as pool:
        list(pool.map(send_group, groups.values()))
    return errors
