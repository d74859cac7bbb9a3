"""Running pg_waldump and picking the records that matter from its output."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Generator, Iterator
from datetime import UTC, datetime
from typing import IO, NamedTuple

from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.programs.process import PIPE_BYTES, spawn
from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.lsn import format_lsn, parse_lsn, segment_start
from pgbr.postgres.wal.records import RECORD_HEADER, Segments

FIELDS = (
    r" +len \(rec/tot\): +\d+/ *(\d+), tx: +(\d+), "
    r"lsn: ([0-9A-F]{1,8}/[0-9A-F]{8}), prev ([0-9A-F]{1,8}/[0-9A-F]{8}), desc: (.*)"
)
ANY_RECORD = re.compile(r"\nrmgr: (\w+)" + FIELDS, re.ASCII)
# Nearly all records are changes to users' rows, and the pattern skips them without involving Python. Of the
# Heap records, it keeps those of shared catalogs, pg_class, pg_inherits and pg_namespace.
WANTED_RECORD = re.compile(
    r"\nrmgr: (Transaction|Standby|Storage|Database|Tablespace|LogicalMessage"
    r"|XLOG(?=.*desc: (?:RESTORE_POINT|PARAMETER_CHANGE))"
    r"|Heap(?= .*rel (?:1664/0/\d+|\d+/\d+/(?:1259|2611|2615)) blk))" + FIELDS,
    re.ASCII,
)
COMMIT = re.compile(r"COMMIT(?:_PREPARED (\d+):)? (\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}) ")
# These records print text that any user can choose, including line breaks.
WITH_USER_TEXT = ("MESSAGE", "PREPARE ", "RESTORE_POINT")
MESSAGE_BYTES = 1024
NO_RECORD = "could not find a valid record after"
END_OF_WAL = "error in WAL record at"


class UnreadableWal(PgToolsError):
    """WAL is damaged or incomplete."""


class Record(NamedTuple):
    manager: str
    length: int
    xid: int
    lsn: int
    previous: str
    description: str


def commit_time(record: Record) -> datetime | None:
    """Return the time of a COMMIT or COMMIT PREPARED record, or None for any other record."""
    found = COMMIT.match(record.description) if record.manager == "Transaction" else None
    return datetime.fromisoformat(found[2]).replace(tzinfo=UTC) if found else None


class Scan:
    """One run of pg_waldump over the records that start at or after `start_lsn` and end by `end_lsn`.

    Once `records` is exhausted, `last` is the last whole record of any kind, `next_lsn` is the position after
    it, and `damage` is pg_waldump's message if it met something that is not a record.
    """

    def __init__(self, tools: ServerTools, segments: Segments, start_lsn: int, end_lsn: int) -> None:
        self.last: Record | None = None
        self.next_lsn = start_lsn
        self.damage = ""
        self._tools = tools
        self._segments = segments
        self._end_lsn = end_lsn

    def records(self, on_lines: Callable[[str], None] = lambda _: None) -> Generator[Record]:
        """Yield the records that `WANTED_RECORD` selects, or raise `ToolFailed`.

        `on_lines` receives all lines of records, in large pieces, each after its records have been yielded.
        """
        if self.next_lsn >= self._end_lsn:
            return
        # Without --end, pg_waldump waits five seconds for the next segment to appear.
        argv = [str(self._tools.bin / "pg_waldump"), f"--path={self._segments.folder}"]
        argv += [f"--start={format_lsn(self.next_lsn)}", f"--end={format_lsn(self._end_lsn)}"]
        environment = {"PATH": os.defpath, **self._tools.environment(), "LC_ALL": "C", "TZ": "UTC0"}
        with spawn(argv, environment, cwd=self._segments.folder) as process:
            yield from self._parse(process.stdout, on_lines)
            if process.wait() and END_OF_WAL in process.log:
                self.damage = process.log.strip().splitlines()[-1]
            elif NO_RECORD not in process.log:
                process.check()

    def _parse(self, output: IO[bytes], on_lines: Callable[[str], None]) -> Iterator[Record]:
        user_lines = 0  # They continue a user's text, and may look like records.
        for lines in _whole_lines(output):
            start = 0
            while start < len(lines):
                end = len(lines)
                if user_lines:
                    start, user_lines = _line_end(lines, start), user_lines - 1
                    continue
                for found in WANTED_RECORD.finditer(lines, start):
                    yield (record := _record(found))
                    has_text = record.description.startswith(WITH_USER_TEXT)
                    if has_text and (user_lines := self._user_lines(record)):
                        end = found.end()
                        break
                on_lines(piece := lines[start:end])
                self._note_last(piece)
                start = end

    def _user_lines(self, record: Record) -> int:
        """Return how many line breaks pg_waldump prints in a record of `WITH_USER_TEXT`."""
        before_gid = 64 if self._tools.version and self._tools.version[0] == 14 else 72
        offset = {"LogicalMessage": 24, "XLOG": 8, "Transaction": before_gid}.get(record.manager)
        return self._segments.line_breaks(record.lsn, record.length, offset) if offset else 0

    def _is_real(self, record: Record) -> bool:
        """Return whether the WAL has this record, unlike a line of a user's text that resembles one."""
        header = self._segments.read(record.lsn, RECORD_HEADER.size)
        expected = (record.length, record.xid, parse_lsn(record.previous))
        return len(header) == RECORD_HEADER.size and RECORD_HEADER.unpack(header) == expected != (0, 0, 0)

    def _note_last(self, lines: str) -> None:
        position = len(lines)
        while (position := lines.rfind("\n", 0, position)) >= 0:
            found = ANY_RECORD.match(lines, position)
            if found and self._is_real(record := _record(found)):
                self.last = record
                self.next_lsn = self._segments.record_end(record.lsn, record.length)
                if record.manager == "XLOG" and record.description.startswith("SWITCH"):
                    size = self._segments.segment_bytes  # The rest of the segment is padding.
                    self.next_lsn = segment_start(self.next_lsn + size - 1, size)
                return


def _record(found: re.Match[str]) -> Record:
    manager, length, xid, lsn, previous, description = found.groups()
    return Record(manager, int(length), int(xid), parse_lsn(lsn), previous, description)


def _line_end(lines: str, start: int) -> int:
    end = lines.find("\n", start + 1)
    return len(lines) if end < 0 else end


def _whole_lines(output: IO[bytes]) -> Iterator[str]:
    """Yield the output in large pieces, each of which starts with a line break and ends before one."""
    pending = bytearray(b"\n")
    while piece := output.read(PIPE_BYTES):
        pending += piece
        if b"\n" in piece:
            end = pending.rfind(b"\n")
            yield pending[:end].decode("latin-1")
            del pending[:end]
        elif pending.startswith(b"\nrmgr: LogicalMessage"):  # Its content, up to 1 GB, is printed in hex.
            del pending[MESSAGE_BYTES:]
