"""Inspect and signal processes that may exit, or close a file, at any moment."""

from __future__ import annotations

import functools
import os
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

NOBODY = 65534


def read_proc(pid: int, name: str) -> str:
    """Return the text of /proc/PID/`name`, or "" if there is no such process."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    except FileNotFoundError, ProcessLookupError:  # It exited before the open or before the read.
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


def working_directories() -> dict[int, str]:
    """Return the working directory of each process that the tests may have started, by PID."""
    return _read_all(lambda pid: os.readlink(f"/proc/{pid}/cwd"))


def mentioning(text: str) -> dict[int, str]:
    """Return the command lines of the processes with `text` in their arguments or environment, by PID."""
    found = {}
    for pid, environment in _read_all(lambda pid: read_proc(pid, "environ")).items():
        command = read_proc(pid, "cmdline")
        if text in command or text in environment:
            found[pid] = command
    return found


def _read_all(read: Callable[[int], str]) -> dict[int, str]:
    _require_access()
    found = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        # After the check above, only a process that is exiting or unrelated to the tests denies access.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            found[pid] = read(pid)
    return found


@functools.cache
def _require_access() -> None:
    """Fail if root cannot inspect another account's processes, because it would then find no leftovers.

    Root runs servers under other accounts. Any other user runs everything under its own.
    """
    if os.geteuid() != 0:
        return
    with subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE, user=NOBODY) as other:
        try:
            os.readlink(f"/proc/{other.pid}/cwd")
            read_proc(other.pid, "environ")
        except PermissionError as error:
            raise RuntimeError(
                "The tests cannot inspect other accounts' processes. Start the container with "
                "--cap-add SYS_PTRACE, or run the tests as a user other than root."
            ) from error


def kill(pid: int, number: int = signal.SIGKILL) -> None:
    """Send a signal unless the process has already exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)
