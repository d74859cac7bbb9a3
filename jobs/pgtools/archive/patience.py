"""Cancellation of archive inspection, which a crafted archive could otherwise prolong indefinitely.

The caller installs a stop condition with `until`. Every loop over a whole table of contents checks it by
calling `ask`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .inputs import Stopped, never

_stop: ContextVar[Callable[[], bool]] = ContextVar("stop", default=never)


@contextmanager
def until(stop: Callable[[], bool]) -> Iterator[None]:
    """Make archive inspection in this block and thread raise `Stopped` once `stop()` is true."""
    token = _stop.set(stop)
    try:
        yield
    finally:
        _stop.reset(token)


def ask() -> None:
    """Raise `Stopped` if the caller has cancelled the inspection."""
    if _stop.get()():
        raise Stopped("Looking into the archive was stopped.")
