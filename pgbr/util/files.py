"""Asking whether a file exists where a wrong "no" would lose data or skip work."""

from pathlib import Path


def exists(path: Path) -> bool:
    """Raise `OSError` if that cannot be determined, where `Path.exists` would answer False."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True
