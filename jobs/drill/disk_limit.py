"""Limit the disk space that a drill may use."""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from jobs.drill.failures import DrillInconclusive
from jobs.host.scratch import RESERVE_BYTES
from jobs.util.text import format_bytes

POLL_SECONDS = 2.0
REMEDY = "Raise DRILL_MAX_BYTES, or free space there."


def require_disk_space(folder: Path, needed: int, max_bytes: int) -> None:
    """Raise `DrillInconclusive` if `needed` bytes exceed the free space or the limit `max_bytes`."""
    free = shutil.disk_usage(folder).free - RESERVE_BYTES
    if needed > min(free, max_bytes):
        raise DrillInconclusive(
            f"The database takes {format_bytes(needed)}, and a drill may use "
            f"{format_bytes(max(0, min(free, max_bytes)))} "
            f"of {folder.parent}. {REMEDY}"
        )


@contextmanager
def limit_disk_usage(
    folder: Path, max_bytes: int, end: Callable[[], object], is_alive: Callable[[], bool]
) -> Iterator[None]:
    """Watch the disk usage of a server that writes to `folder` while the block runs.

    `end` is called to stop the server if it uses more than `max_bytes` or the disk is nearly full. An error
    caused by that, or by the server exiting on its own, is raised as `DrillInconclusive`.
    """
    done, full = threading.Event(), threading.Event()

    def watch() -> None:
        while not (_disk_usage(folder) > max_bytes or shutil.disk_usage(folder).free < RESERVE_BYTES):
            if done.wait(POLL_SECONDS):
                return
        full.set()
        end()

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield
    except Exception as error:
        if full.is_set():
            raise DrillInconclusive(
                f"The drill took more room than the {format_bytes(max_bytes)} it may. {REMEDY}"
            ) from error
        if not is_alive():
            raise DrillInconclusive(
                "The scratch server ended in the middle of the drill. Is memory short?"
            ) from error
        raise
    finally:
        done.set()
        thread.join()


def _disk_usage(folder: Path) -> int:
    """Return the disk usage of a directory in bytes, ignoring files that are deleted during the scan."""
    total = 0
    for directory, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(directory, name).lstat().st_blocks * 512
    return total
