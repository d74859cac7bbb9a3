"""The file that a command downloads to."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from django.core.management.base import CommandParser

from dashboard.management.base import Refused

STDOUT = "-"


def add_output_options(parser: CommandParser) -> None:
    parser.add_argument(
        "--output",
        "-o",
        default=".",
        metavar="PATH",
        help="a file, an existing directory, or - for stdout (default: the current directory)",
    )
    parser.add_argument("--force", action="store_true", help="overwrite an existing file")


def destination(output: str, name: str) -> Path:
    if not output or "\0" in output:
        raise Refused("--output must name a file or a directory, or be - for stdout.")
    path = Path(output).absolute()
    path = path / name if path.is_dir() or output.endswith("/") else path
    if not path.parent.is_dir():
        raise Refused(f"The directory {path.parent} does not exist. Create it first.")
    return path


@contextmanager
def new_file(path: Path, *, overwrite: bool) -> Iterator[BinaryIO]:
    """Yield a temporary file with mode 0600, and rename it to `path` if the block succeeds."""
    _require_free(path, overwrite=overwrite)
    descriptor, temporary = tempfile.mkstemp(prefix=".pgbr-", suffix=".partial", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            yield file
            os.fsync(descriptor)
        _require_free(path, overwrite=overwrite)  # A download can take hours.
        os.replace(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)


def _require_free(path: Path, *, overwrite: bool) -> None:
    # A rename would replace a link or a device such as /dev/stdout, instead of writing to it.
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise Refused(f"{path} is not a regular file. Choose another path, or use `--output -` and redirect.")
    if path.exists() and not overwrite:
        raise Refused(f"{path} already exists. Pass --force to overwrite it.")
