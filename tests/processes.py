"""Inspect and signal processes that may exit, or close a file, at any moment."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path


def read_proc(pid: int, name: str) -> str:
    """Return the text of /proc/PID/`name`, or "" if there is no such process."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    except (FileNotFoundError, ProcessLookupError):  # It exited before the open or before the read.
        return ""


def program(pid: int) -> str:
    return read_proc(pid, "comm").strip()


def state(pid: int) -> str:
    """Return the process's state letter, or "" if there is no such process."""
    return read_proc(pid, "stat").rpartition(") ")[2][:1]


def alive(pid: int) -> bool:
    return state(pid) not in ("", "Z", "X")


def descriptors(pid: int) -> list[str]:
    """Return the link target of each open file descriptor of a running process."""
    found = []
    for entry in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):
            found.append(os.readlink(f"/proc/{pid}/fd/{entry}"))
    return found


def kill(pid: int, number: int = signal.SIGKILL) -> None:
    """Send a signal unless the process has already exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)
