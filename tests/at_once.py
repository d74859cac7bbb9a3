"""Runs a function concurrently in several threads."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from django.db import connections


def at_once[Result](count: int, work: Callable[[], Result]) -> list[Result]:
    """Run `work` in `count` threads that start together, and return the results.

    Each thread uses a separate database connection. Exceptions propagate to the caller.
    """
    ready = threading.Barrier(count)

    def run(_: int) -> Result:
        try:
            ready.wait(10)
            return work()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))
