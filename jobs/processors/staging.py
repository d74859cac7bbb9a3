"""Stage a backup file on local disk and verify its checksum before it is restored."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from jobs.pgtools.archive.codec import decompressed
from jobs.pgtools.archive.unpack import unpack
from jobs.processors.base import JobFailed
from jobs.processors.load import Load
from jobs.processors.stored import Checked, Stored
from jobs.scratch import RESERVE_BYTES
from jobs.units import in_bytes

LOOK_BYTES = 32 * 2**20  # bytes written between two checks of the free space


@dataclass
class Room:
    """A guard for the free space on a directory's disk. A tiny file can unpack to any size."""

    folder: Path
    _granted: int = 0

    def take(self, count: int) -> None:
        """Account for `count` bytes before writing them. Raises `JobFailed` if they do not fit."""
        if count <= self._granted:
            self._granted -= count
            return
        free = shutil.disk_usage(self.folder).free
        if free < RESERVE_BYTES + count + LOOK_BYTES:
            raise JobFailed(
                f"The artifact does not fit into the scratch folder {self.folder.parent} once it is "
                f"unpacked: {in_bytes(free)} are free there by now. Free space, or restore with jobs set "
                "to 1, which streams the custom format."
            )
        self._granted = LOOK_BYTES


def stage(stored: Stored, load: Load, folder: Path, checked: Checked) -> Path:
    """Stage and verify a dump, and return the file or directory to restore from.

    Raises `StoreError`, `JobFailed`, `PgToolsError` or `Stopped`.
    """
    contents, control, room = load.contents, load.control, Room(folder)
    path = folder / "artifact"
    is_file = contents.codec == "none" and contents.format != "directory" and not stored.sealed
    if is_file and stored.store.link(stored.key, path):
        checked.read_file(path)
        control.check()
        return path
    opened = stored.opened(load.counted(checked), stop=control.stopped)
    chunks = decompressed(opened, contents.codec)
    if contents.format == "directory":
        path = unpack(chunks, folder / "dump", room=room.take, stop=control.stopped)
    else:
        _write(path, chunks, room)
    for _ in opened:  # The checksum also covers any bytes after the end of a tar archive.
        control.check()
    control.check()
    checked.require_whole()
    load.restart_counting()
    return path


def _write(path: Path, chunks: Iterator[bytes], room: Room) -> None:
    with open(path, "xb", buffering=0) as file:
        for chunk in chunks:
            room.take(len(chunk))
            file.write(chunk)
