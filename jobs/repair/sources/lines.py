"""Compare two states of a table as files of COPY's lines, on the worker and in constant memory."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import IO

from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from pgbr.postgres.client.errors import ToolFailed
from pgbr.postgres.client.programs.process import spawn

SORT_MEMORY = "32M"


def write_lines(
    pieces: Iterable[bytes], columns: Sequence[str], wanted: Sequence[str], file: IO[bytes]
) -> int:
    """Write COPY's text for `columns` with only the `wanted` ones, in that order. Return the row count."""
    count, rest = 0, b""
    places = [columns.index(name) for name in wanted]
    for piece in pieces:
        count += piece.count(b"\n")
        if list(columns) == list(wanted):
            file.write(piece)
            continue
        *lines, rest = (rest + piece).split(b"\n")
        for line in lines:
            values = line.split(b"\t")
            file.write(b"\t".join([values[place] for place in places]) + b"\n")
    return count


def cancel_equal_lines(first: Path, second: Path, control: JobControl) -> None:
    """Remove from both files each line that the other has too. A repeated line cancels as often as it occurs.

    Raises `ToolFailed`, `DiskFull` or `Stopped`.
    """
    filled = [path for path in (first, second) if path.stat().st_size]
    for path in filled:
        output = path.with_suffix(".sorted")
        _run(["sort", "-S", SORT_MEMORY, "-T", str(path.parent), str(path)], output, control)
        output.rename(path)
    if filled != [first, second]:  # Nothing cancels, as in a dropped table.
        return
    first_sorted = first.rename(first.with_suffix(".first"))
    second_sorted = second.rename(second.with_suffix(".second"))
    _run(["comm", "-23", str(first_sorted), str(second_sorted)], first, control)
    _run(["comm", "-13", str(first_sorted), str(second_sorted)], second, control)
    first_sorted.unlink()
    second_sorted.unlink()


def has_repeated_line(path: Path, control: JobControl) -> bool:
    """Return whether a file has a line twice. Raises `ToolFailed`, `DiskFull` or `Stopped`."""
    distinct = path.with_suffix(".distinct")
    _run(["sort", "-u", "-S", SORT_MEMORY, "-T", str(path.parent), str(path)], distinct, control)
    is_shorter = distinct.stat().st_size < path.stat().st_size
    distinct.unlink()
    return is_shorter


def _run(argv: list[str], output: Path, control: JobControl) -> None:
    environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}
    try:
        with (
            output.open("wb") as file,
            spawn(argv, environment, cwd=output.parent) as child,
            control.kill_on_stop(child.kill),
            scratch.guard_free_space(output.parent, child.kill),
        ):
            shutil.copyfileobj(child.stdout, file)
            child.check()
    except ToolFailed as error:
        control.check_tool(error)
        raise
