"""Reading of keys from a file or stdin, so that they never appear on a command line."""

from __future__ import annotations

import sys
from pathlib import Path

from jobs.management.cli import Refused

LONGEST = 100_000  # In characters.


def read_keys(path: str) -> str:
    """Return the text of a key file, or of stdin if `path` is "-". Raise `Refused` if unreadable."""
    if path == "-":
        return sys.stdin.read(LONGEST)
    try:
        with Path(path).open() as file:
            return file.read(LONGEST)
    except (OSError, ValueError) as error:
        raise Refused(f"{path} cannot be read: {getattr(error, 'strerror', None) or error}") from error
