"""Reading of URLs from stdin, because every user on the host can see a command's arguments."""

from __future__ import annotations

import sys

from jobs.management.cli import PgbrCommand


def read_url(command: PgbrCommand, given: str, option: str) -> str:
    """Return `given`, or the next line of stdin if it is "-". Warn if `given` contains a password."""
    if given == "-":
        return sys.stdin.readline().strip()
    if "@" in given and ":" in given.partition("://")[2].rpartition("@")[0]:
        command.remark(f"The password in {option} can be read by every user of this machine: use {option} -")
    return given
