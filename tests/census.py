"""A Django app that makes a process write a memory report when it receives a signal.

settings_soak installs it as `tests.census.Census`.
"""

from __future__ import annotations

import ctypes
import gc
import json
import os
import signal
import sys
import threading
import tracemalloc
from collections import Counter
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any

from django.apps import AppConfig

# Use a real-time signal, because gunicorn installs handlers for the named ones.
SIGNAL = signal.SIGRTMIN + 5
FOLDER = "PGBR_CENSUS"


class Mallinfo(ctypes.Structure):
    """The result of glibc's mallinfo2(). All fields except the block counts are in bytes."""

    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            "arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks",
            "keepcost",
        )
    ]  # fmt: skip


class Census(AppConfig):
    name = "tests.census"
    path = "tests"

    def ready(self) -> None:
        if FOLDER in os.environ:
            signal.signal(SIGNAL, _write)


def census() -> dict[str, Any]:
    """Return a report on this process's memory.

    - `objects`: the number of objects that the garbage collector tracks, by type.
    - `blocks`: the number of blocks allocated by Python's allocator.
    - `threads`: the names of the running threads.
    - `malloc`: the bytes that glibc has obtained from the system, and the bytes in use.
    """
    gc.collect()
    found = Counter(f"{type(each).__module__}.{type(each).__qualname__}" for each in gc.get_objects())
    report: dict[str, Any] = {
        "objects": dict(found),
        "blocks": sys.getallocatedblocks(),
        "threads": [thread.name for thread in threading.enumerate()],
    }
    with suppress(OSError, AttributeError):  # the C library may not be glibc
        ask = ctypes.CDLL(None).mallinfo2
        ask.restype = Mallinfo
        info = ask()
        report["malloc"] = {"taken": info.arena + info.hblkhd, "used": info.uordblks + info.hblkhd}
    return report


def _write(number: int, frame: FrameType | None) -> None:
    folder = Path(os.environ[FOLDER])
    if tracemalloc.is_tracing():
        tracemalloc.take_snapshot().dump(str(folder / f"{os.getpid()}.trace.part"))
        (folder / f"{os.getpid()}.trace.part").replace(folder / f"{os.getpid()}.trace")
    (folder / f"{os.getpid()}.part").write_text(json.dumps(census()))
    (folder / f"{os.getpid()}.part").replace(folder / f"{os.getpid()}.json")
