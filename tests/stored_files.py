"""The files in a local storage's directory, as the operating system lists them."""

from __future__ import annotations

from pathlib import Path


def files_in(folder: Path | str) -> list[Path]:
    """Return every file, including partial writes, except the marker file."""
    return [path for path in Path(folder).rglob("*") if path.is_file() and path.name != ".pgbr-id"]
