"""A process-wide shutdown flag, which long upkeep tasks check between steps."""

from __future__ import annotations

import threading

_ending = threading.Event()


def begin() -> None:
    _ending.set()


def has_begun() -> bool:
    return _ending.is_set()
