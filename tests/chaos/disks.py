"""A small file system for simulating a full disk."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Self

ATTEMPTS = 100  # Filling the disk races with other writers, so it may take several attempts.


class SmallDisk:
    """A tmpfs of `size` bytes mounted at `place`. Files belong in `folder`.

    This requires permission to mount, such as root in a container with CAP_SYS_ADMIN.
    """

    def __init__(self, place: Path, size: int) -> None:
        place.mkdir()
        options = f"size={size},mode=0755"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(place)], check=True)
        self._place = place
        self._ballast = place / "ballast"
        self.folder = place / "files"
        self.folder.mkdir()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        subprocess.run(["umount", "--lazy", str(self._place)], check=True)

    def fill(self, leave: int) -> int:
        """Fill the disk until about `leave` bytes are free, and return the bytes allocated."""
        with self._ballast.open("ab") as file:
            for _ in range(ATTEMPTS):
                if (size := self._available() - leave) <= 0:
                    break
                with suppress(OSError):  # Another writer used some of the space first.
                    os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), size)
            return file.seek(0, os.SEEK_END)

    def _available(self) -> int:
        status = os.statvfs(self._place)
        return status.f_bavail * status.f_frsize

    def free(self) -> None:
        self._ballast.unlink(missing_ok=True)
