"""Polls for a condition, so that tests never sleep for a fixed time."""

from __future__ import annotations

import time
from collections.abc import Callable

# The timeout is generous, because other tests may be starting twenty workers on the same two cores.
PATIENCE = 120.0
MIN_PAUSE = 0.05
MAX_PAUSE = MIN_PAUSE  # Benchmarks time some of their waits. tests/conftest.py raises this for the tests.


def until[Value](condition: Callable[[], Value | None], what: str, *, seconds: float = PATIENCE) -> Value:
    """Poll `condition` and return its first truthy value.

    Raise `AssertionError`, mentioning `what`, after `seconds`. Shorten the timeout only if something else
    would eventually make the condition true.
    """
    started = time.monotonic()
    while True:
        value = condition()
        if value:
            return value
        waited = time.monotonic() - started
        if waited > seconds:
            raise AssertionError(f"waited {seconds:g} s in vain until {what}; last seen: {value!r}")
        time.sleep(min(max(waited / 5, MIN_PAUSE), MAX_PAUSE))
