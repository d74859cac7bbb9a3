"""A client for PostgreSQL's BASE_BACKUP command, on a physical replication connection.

pg_basebackup cannot write a server with tablespaces to a pipe, and a worker has no space to spool one. The
methods raise `psycopg.Error`, and wait without a limit, because a checkpoint can take long.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

import psycopg
from psycopg import pq

from pgbr.postgres.client.connection.session import Session, decode_name
from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive.inputs import ChunkStream
from pgbr.postgres.dumpfiles.archive.tar import BLOCK, TarMember, TarReader
from pgbr.postgres.wal.lsn import parse_lsn
from pgbr.postgres.wal.replication import next_result, read_message, wait_for_server

ONE_STREAM_SINCE = 150000  # Before, each archive and the manifest have a COPY of their own.
UPLOAD_BYTES = 1 << 16
# The manifest ends with the WAL ranges. The rest of it grows with the file count.
TAIL_BYTES = 64 * 1024
WAL_RANGES = re.compile(rb'.*\n"WAL-Ranges": (\[.*?\]),\n"Manifest-Checksum"', re.DOTALL)
TABLESPACE_LINK = re.compile(r"(\./)?pg_tblspc/\d+/?")


@dataclass(frozen=True)
class WalRange:
    """The WAL that makes a base backup consistent. `timeline` is the one on which the range ends."""

    timeline: int
    start_lsn: int
    end_lsn: int


def backup_command(server_version: int, label: str, *, with_wal: bool, incremental: bool) -> str:
    """Return the command. It never waits for the server's archive_command, which may be failing.

    The server reads the WAL at the end, so a caller that asks for it must keep it from being recycled.
    """
    if server_version < ONE_STREAM_SINCE:
        wal = " WAL" if with_wal else ""
        return f"BASE_BACKUP LABEL '{label}' PROGRESS FAST{wal} NOWAIT MANIFEST 'yes'"
    options = ""
    if with_wal:
        options += ", WAL"
    if incremental:
        options += ", INCREMENTAL"
    return f"BASE_BACKUP (LABEL '{label}', PROGRESS, CHECKPOINT 'fast'{options}, WAIT false, MANIFEST 'yes')"


class BaseBackupStream:
    """One base backup. The constructor returns after its checkpoint, and raises the server's refusal.

    With `previous`, the manifest of an earlier backup, it is incremental. `tablespaces` has each additional
    one's location by OID. `manifest` is complete once `members` is exhausted.
    """

    def __init__(self, conn: Session, label: str, *, with_wal: bool, previous: bytes = b"") -> None:
        self._pgconn, version = conn.pgconn, conn.info.server_version
        self._is_one_stream = version >= ONE_STREAM_SINCE
        self._following: pq.abc.PGresult | None = None  # the result that was read after a COPY
        if previous:
            self._upload(previous)
        self.command = backup_command(version, label, with_wal=with_wal, incremental=bool(previous))
        self._pgconn.send_query(self.command.encode())
        self.start_lsn = parse_lsn(self._rows()[0][0])
        archives = self._rows()  # in the order in which they are sent
        self._directories = [f"pg_tblspc/{int(oid)}/" if oid else "" for oid, _, _ in archives]
        self.tablespaces = {int(oid): location for oid, location, _ in archives if oid}
        self.estimated_bytes = 1024 * sum(int(kilobytes or 0) for _, _, kilobytes in archives)
        self.manifest = b""

    def members(self) -> Iterator[tuple[TarMember, TarReader]]:
        """Yield the server's files and directories, each with the reader of its content.

        A tablespace appears as a directory in place of its link. Raise `CorruptArchive` too.
        """
        if self._is_one_stream:
            self._expect(pq.ExecStatus.COPY_OUT)
            list(self._part())  # Nothing precedes the message that announces the first archive.
        for directory in self._directories:
            part = self._part()
            reader = TarReader(ChunkStream(chain(part, [bytes(BLOCK)])))  # 14 sends no end marker.
            while member := reader.next():
                kind = "folder" if TABLESPACE_LINK.fullmatch(directory + member.name) else member.kind
                yield TarMember(directory + member.name.removeprefix("./"), member.size, kind), reader
            list(part)
        self.manifest = b"".join(self._part())
        self._rows()
        self._finish()

    def wal_range(self) -> WalRange:
        """Return the WAL range from the manifest, or raise `CorruptArchive`.

        A standby's backup has one range for each timeline that it followed meanwhile.
        """
        match = WAL_RANGES.match(self.manifest[-TAIL_BYTES:])
        try:
            ranges = json.loads(match[1]) if match else []
            return WalRange(
                timeline=max(int(each["Timeline"]) for each in ranges),
                start_lsn=min(parse_lsn(each["Start-LSN"]) for each in ranges),
                end_lsn=max(parse_lsn(each["End-LSN"]) for each in ranges),
            )
        except ValueError, LookupError, TypeError, AttributeError:
            raise CorruptArchive(
                "The base backup does not end with a valid manifest, so nothing was stored. Check that the "
                "connection reaches PostgreSQL directly."
            ) from None

    def _upload(self, manifest: bytes) -> None:
        pgconn = self._pgconn
        pgconn.send_query(b"UPLOAD_MANIFEST")
        self._expect(pq.ExecStatus.COPY_IN)
        for start in range(0, len(manifest), UPLOAD_BYTES):
            while not pgconn.put_copy_data(manifest[start : start + UPLOAD_BYTES]):
                wait_for_server(pgconn, None)
        while not pgconn.put_copy_end():
            wait_for_server(pgconn, None)
        self._finish()

    def _part(self) -> Iterator[bytes]:
        """Yield the data of one archive or of the manifest, and raise the error that cut it short."""
        if not self._is_one_stream:
            self._expect(pq.ExecStatus.COPY_OUT)
        while message := read_message(self._pgconn, None):
            if not self._is_one_stream:
                yield message
            elif message.startswith(b"d"):
                yield message[1:]
            elif not message.startswith(b"p"):  # Anything but progress announces the next part.
                return
        self._following = next_result(self._pgconn, None)

    def _expect(self, status: pq.ExecStatus) -> pq.abc.PGresult:
        result, self._following = self._following or next_result(self._pgconn, None), None
        if result is None or result.status != status:
            raise psycopg.OperationalError("the server sent an unexpected reply during the base backup")
        return result

    def _rows(self) -> list[list[str]]:
        result = self._expect(pq.ExecStatus.TUPLES_OK)
        return [
            [decode_name(result.get_value(row, column) or b"") for column in range(result.nfields)]
            for row in range(result.ntuples)
        ]

    def _finish(self) -> None:
        """Read to the command's end. Pages with wrong checksums are reported only there."""
        while next_result(self._pgconn, None) is not None:
            pass
