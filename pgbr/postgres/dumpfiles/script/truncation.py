"""Detection of truncated plain dumps in a script that may hold several dumps and other statements."""

from __future__ import annotations

import re

from pgbr.postgres.dumpfiles.script.items import DumpStart, Restrict, Truncated

HEADER = b"-- PostgreSQL database dump"
_MARKER = re.compile(rb"^[ \t]*" + HEADER + rb"( complete)?[ \t\r]*$", re.MULTILINE)
NO_CLOSING_COMMENT = (
    "the closing comment of pg_dump is missing, so the file may be truncated. Use another copy, or create "
    "the dump again. Keys, indexes and grants come last, so check that it has them. If it is complete, add "
    'the line "-- PostgreSQL database dump complete" after the last statement of the dump.'
)
OTHER_KEY = "the dump before it is truncated. Use another copy, or create the dump again."


class TruncationDetector:
    """A tracker that pairs the opening and closing lines that pg_dump and pg_restore write.

    It is given only the comments between statements, so the same words in data or in a function body do not
    count. The caller takes what it finds from `found`.
    """

    def __init__(self) -> None:
        self.in_dump = False
        self.found: list[DumpStart | Truncated] = []
        self._key = b""

    def read_comments(self, text: bytes, line: int) -> None:
        """Read white space and line comments that start on `line`."""
        at = 0
        for marker in _MARKER.finditer(text):
            line, at = line + text.count(b"\n", at, marker.start()), marker.start()
            if not marker[1]:
                self.end(line, "start of the next dump")
                self.found.append(DumpStart())
            self.in_dump = not marker[1]

    def restrict(self, item: Restrict, line: int) -> None:
        """Check that a dump ends with its own key.

        If a dump is cut off inside COPY data or a string, the start of the next one is read as part of that.
        """
        if not item.begins and self._key not in (b"", item.key):
            self.found.append(Truncated(line, "\\unrestrict with the key of another dump", OTHER_KEY))
        self._key = item.key if item.begins else b""

    def end(self, line: int, place: str) -> None:
        """Note that no dump may be open on `line`, which `place` describes."""
        if self.in_dump:
            self.found.append(Truncated(line, place, NO_CLOSING_COMMENT))
        self.in_dump, self._key = False, b""
