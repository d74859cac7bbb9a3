"""Delays between retries."""

from __future__ import annotations

from datetime import UTC, datetime


def backoff_delay(failures: int, *, first: float = 0.2, longest: float = 5.0) -> float:
    """Return the seconds before a retry: `first` after one failure, then doubling up to `longest`."""
    # Cap the exponent: a float overflows beyond 2**1023, and an outage can outlast 1024 attempts.
    return min(longest, first * 2.0 ** min(failures - 1, 30))


def blocked_job_delay(since: datetime, *, first: float = 5.0, longest: float = 60.0) -> float:
    """Return the seconds until a job that is blocked by another job should check again.

    The delay is a tenth of the time waited since `since`, but between `first` and `longest`.
    """
    waited = (datetime.now(UTC) - since).total_seconds()
    return min(longest, max(first, waited / 10))
