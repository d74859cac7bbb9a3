"""Lock timeouts, so that a row locked by another session delays only the work on that row."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

from django.db import DEFAULT_DB_ALIAS, connections

from pgbr.database.base import DatabaseWrapper

LOCK_NOT_AVAILABLE = "55P03"
# For connections that other jobs or heartbeats are waiting to use. Whatever times out is retried later.
LOCK_TIMEOUT_SECONDS = 0.5
RESPONSE_SECONDS = 60.0  # With the default settings, a lost session is replaced before its jobs are requeued.


def is_lock_timeout(error: BaseException) -> bool:
    return getattr(error.__cause__, "sqlstate", None) == LOCK_NOT_AVAILABLE


@contextmanager
def lock_timeout(
    seconds: float = LOCK_TIMEOUT_SECONDS, response_seconds: float | None = None
) -> Iterator[None]:
    """Limit each lock wait of the transactions that the calling thread starts inside the block.

    The wait for each response is limited too, by default to RESPONSE_SECONDS.
    """
    wrapper = cast(DatabaseWrapper, connections[DEFAULT_DB_ALIAS])
    previous, wrapper.lock_timeout = wrapper.lock_timeout, seconds
    try:
        with wrapper.response_timeout(response_seconds or RESPONSE_SECONDS):
            yield
    finally:
        wrapper.lock_timeout = previous
