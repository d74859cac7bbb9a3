"""Garbage collector tuning, and release of memory to the operating system after load peaks."""

from __future__ import annotations

import ctypes
import gc
from contextlib import suppress


def freeze_heap() -> None:
    """Exclude all current objects from garbage collection. Call this once everything is loaded.

    Python runs a full collection only when a quarter of all objects are new. With 200,000 objects of loaded
    code that takes many requests, whose garbage meanwhile spreads over more and more memory.
    """
    gc.collect()
    gc.freeze()


def release_memory() -> None:
    """Collect garbage and return free memory to the operating system.

    Requests leave reference cycles that Python collects only eventually, and glibc keeps freed pages for
    reuse.
    """
    gc.collect()
    with suppress(OSError, AttributeError):  # The C library is not glibc.
        ctypes.CDLL(None).malloc_trim(0)
