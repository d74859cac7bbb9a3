"""Tuning of glibc's memory allocator."""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress

MAX_ARENAS = 2
_M_ARENA_MAX = -8


def limit_malloc_arenas() -> None:
    """Limit the number of malloc arenas, unless MALLOC_ARENA_MAX is set.

    Call this before starting any thread. Jobs and requests use short-lived threads, and glibc gives them up
    to eight arenas per core, each of which retains its freed memory. Without a limit, a process would keep
    growing for hours as the mix of jobs changes.
    """
    if "MALLOC_ARENA_MAX" not in os.environ:
        with suppress(OSError, AttributeError):  # The C library is not glibc.
            ctypes.CDLL(None).mallopt(_M_ARENA_MAX, MAX_ARENAS)
