"""Recovering from only a part of a base backup, without ever returning rows from the rest.

During the replay, a skipped file is sparse and has its original size. It would then read as a table with few
rows and no error, so it is deleted before the server accepts a session. Any attempt to read it fails, and the
recovery starts again with everything.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from jobs.pitr.recovery.skipped_relations import RELATION_FILE, Wanted
from jobs.runtime.control import JobControl
from pgbr.util.files import exists

# Each database's directory lists its skipped filenodes, because replay may copy the directory.
MARKER = "pgbr_skipped"
INVALID_PAGE = re.compile(r"WARNING: +page \d+ of relation (\S+) ")
ABOUT_INVALID_PAGE = re.compile(r"WARNING: +WAL contains references to invalid pages|CONTEXT: +WAL redo")
UNREADABLE = re.compile(r'PANIC: |(?:ERROR|FATAL): +could not open file "(?:base|pg_tblspc)/')


class Part:
    """One attempt with only what is `wanted`. `doubt` is the reason why its result must not be used."""

    def __init__(self, wanted: Wanted) -> None:
        self.wanted = wanted
        self.skips = False
        self.doubt = ""
        self._invalid: set[str] = set()
        self._is_warning = False

    def skip(self, data: Path, sizes: dict[str, int]) -> None:
        """Create the stand-ins for the skipped files, given the size of each by its path."""
        filenodes = defaultdict(set)
        for name, size in sizes.items():
            with (data / name).open("wb") as file:
                file.truncate(size)
            folder, filenode = _split(name)
            filenodes[folder].add(filenode)
        for folder, numbers in filenodes.items():
            (data / folder / MARKER).write_text(" ".join(numbers))
        self.skips = bool(sizes)

    def watch(self, log: Callable[[str], object], line: str) -> None:
        """Pass on a line of the server's log, unless it is one of the many warnings about skipped pages."""
        if found := INVALID_PAGE.match(line):
            self._invalid.add(found[1])
        self._is_warning = bool(found or (self._is_warning and ABOUT_INVALID_PAGE.match(line)))
        if self.skips and UNREADABLE.match(line):
            self.doubt = self.doubt or line
        if not self._is_warning:
            log(line)

    def remove_skipped(self, data: Path) -> None:
        """Delete the skipped files from a stopped server, and check that only they had invalid pages."""
        markers = [*data.glob(f"base/*/{MARKER}"), *data.glob(f"pg_tblspc/*/*/*/{MARKER}")]
        skipped = {str(path.parent.relative_to(data)): set(path.read_text().split()) for path in markers}
        for folder, filenode in map(_split, self._invalid):
            if filenode not in skipped.get(folder, ()) and exists(data / folder):
                self.doubt = f"The WAL refers to invalid pages of {folder}/{filenode}."
        for folder, filenodes in skipped.items():
            for path in list((data / folder).iterdir()):
                if _split(f"{folder}/{path.name}")[1] in filenodes:
                    path.unlink()


def _split(name: str) -> tuple[str, str]:
    found = RELATION_FILE.fullmatch(name)
    return (found[1], found[2]) if found else ("", "")


def from_part[Result](
    wanted: Wanted,
    attempt: Callable[[Part | None], Result],
    control: JobControl,
    log: Callable[[str], object],
) -> Result:
    """Return the result of `attempt` with a part, or without one if there is any doubt about that.

    `attempt` must have ended its server on return, so that the whole log was seen.
    """
    part = Part(wanted)
    try:
        result = attempt(part)
        if not part.doubt:
            return result
    except Exception:
        if not part.doubt:
            raise
    control.check()
    log(f"pgbr: A part of the base backup was not enough, so all of it is unpacked. {part.doubt}")
    return attempt(None)
