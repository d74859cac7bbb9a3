"""Receiving a server's WAL into a spool directory with pg_receivewal.

pg_receivewal runs without a slot. With one, it would confirm WAL that is only in the spool, and the server
could choose it as a synchronous standby. Without one it reports no flush position, which rules out both.
"""

from __future__ import annotations

import re
import struct
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Self

import psycopg

from pgbr.postgres.client.connection.conninfo import CONNECT_SECONDS, Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.connection.tunnel import note_lost_tunnel
from pgbr.postgres.client.error_messages import format_connection_error, format_tool_error
from pgbr.postgres.client.errors import PgToolsError, QueryFailed, TunnelFailed
from pgbr.postgres.client.mask import mask_secrets
from pgbr.postgres.client.programs.process import ToolProcess, spawn
from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.lsn import history_name, parse_history, segment_name
from pgbr.postgres.wal.replication import command_row, identify_system, physical
from pgbr.util import disk
from pgbr.util.private_text import reveal

TOOL = "pg_receivewal"
APPLICATION_NAME = "pgbr/wal"
PARTIAL = ".partial"
IDENTIFY_SECONDS = 30.0

SPOOL_BYTES = 256 * 2**20
MIN_SPOOL_SEGMENTS = 4
RESERVE_BYTES = 256 * 2**20  # Disk space left free for other processes.
WATCH_SECONDS = 0.1

SEGMENT_FILE = re.compile(r"[0-9A-F]{24}")
SYSTEM_IDENTIFIER = struct.Struct("=24xQ")  # In the header of a segment's first page.
# The server's words may be in any language, but of its errors only those about a missing file name a segment.
SEGMENT_REMOVED = re.compile(r"unexpected termination of replication stream: .*[0-9A-F]{24}")


class WalRemoved(PgToolsError):
    """The server no longer has the WAL that was requested."""


class ReceiveFailed(PgToolsError):
    """pg_receivewal has exited."""


@dataclass(frozen=True)
class SourceIdentity:
    """A server's identity and position. `history` is its timeline's history file, empty on timeline 1."""

    system_identifier: str
    timeline: int
    flush_lsn: int
    history: str

    @property
    def ancestors(self) -> dict[int, int]:
        """The earlier timelines, oldest first, each with the position at which the server left it."""
        return dict(parse_history(self.history))

    def timeline_at(self, lsn: int) -> int:
        return next((timeline for timeline, end in self.ancestors.items() if lsn < end), self.timeline)


def identify(conninfo: Conninfo, folder: Path) -> SourceIdentity:
    """Read a server's identity through a replication connection, or raise `PgToolsError`."""
    replication = physical(conninfo)
    with (
        SessionDeadline(IDENTIFY_SECONDS) as limit,
        replication.with_connect_timeout(CONNECT_SECONDS // 2).connect(folder, APPLICATION_NAME) as conn,
    ):
        limit.watch(conn)
        try:
            system, timeline, lsn = identify_system(conn)
            history = _read_history(conn, timeline, conninfo.host_label) if timeline > 1 else ""
            return SourceIdentity(system, timeline, lsn, history)
        except psycopg.Error as error:
            reason = limit.reason or format_connection_error(mask_secrets(str(error), conninfo.secrets))
    raise QueryFailed(f"A replication command on {conninfo.host_label} failed: {reason}")


def _read_history(conn: Session, timeline: int, host: str) -> str:
    try:
        return command_row(conn, f"TIMELINE_HISTORY {timeline}")[1]
    except psycopg.errors.UndefinedFile:
        path = f"pg_wal/{history_name(timeline)}"
        # A primary reads a file with only a comment as it reads a missing one. A made-up switch point can
        # mislead its WAL summarizer, and a checkpoint then removes WAL that the server needs to start.
        raise QueryFailed(
            f"{host} lacks its timeline history file {path}, without which its WAL cannot be streamed. "
            "Copy it there from a standby, a WAL archive or pgbr's storage. If no copy exists, a standby "
            "that is still on an earlier timeline cannot follow, so stop it and rebuild it later. Then run "
            f"`echo '# unknown' > {path}` in the data directory, as its owner. A recovery then needs a "
            "base backup from this timeline."
        ) from None


class Spool:
    """A directory of limited size that pg_receivewal fills and the caller empties.

    When it is full, pg_receivewal is terminated and later restarted. Suspending it instead would hold up the
    server's shutdown, which waits for all receivers. Use it from one thread, which must outlive the block.
    """

    def __init__(
        self,
        tools: ServerTools,
        conninfo: Conninfo,
        folder: Path,
        segment_bytes: int,
        free_bytes: Callable[[Path], int] = disk.free_bytes,
    ) -> None:
        self._free_bytes = free_bytes
        self.path = folder / "spool"
        self.segment_bytes = segment_bytes
        self._tools = tools
        self._conninfo = conninfo
        self._folder = folder
        self._capacity = max(SPOOL_BYTES // segment_bytes, MIN_SPOOL_SEGMENTS)  # in segments
        self._process: ToolProcess | None = None
        self._running = ExitStack()
        self._was_full = False

    def __enter__(self) -> Self:
        self.path.mkdir(mode=0o700)
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def keep_receiving(self, timeline: int, lsn: int) -> PgToolsError | None:
        """Start pg_receivewal if there is room, and return its error if it has failed.

        It continues after the newest file in the spool, or else with the segment that contains `lsn`.
        """
        if self._process is not None:
            if self._process.returncode is None:
                return None
            self._running.close()
            if not self._was_full:
                return self._error(self._process)
            self._process = None
        if not self._is_full(self._capacity // 2):
            try:
                self._start(timeline, lsn)
            except TunnelFailed as error:  # Returned, so that the caller first stores what has arrived.
                return error
        return None

    def complete_segment(self, timeline: int, lsn: int) -> Path | None:
        """Return the file of the segment that contains `lsn`, if all of it has been received."""
        path = self.path / segment_name(timeline, lsn, self.segment_bytes)
        return path if path.exists() else None

    def partial_segment(self, timeline: int, lsn: int) -> Path:
        """Return the path that the segment has while it is being received."""
        return self.path / (segment_name(timeline, lsn, self.segment_bytes) + PARTIAL)

    def open_segment(self, timeline: int, lsn: int) -> IO[bytes]:
        """Open the segment that contains `lsn`, whether or not it is complete."""
        with suppress(FileNotFoundError):
            return self.partial_segment(timeline, lsn).open("rb")
        return (self.path / segment_name(timeline, lsn, self.segment_bytes)).open("rb")

    def history(self, timeline: int) -> str:
        return (self.path / history_name(timeline)).read_text(encoding="utf-8", errors="replace")

    def next_timeline(self, timeline: int) -> tuple[int, int] | None:
        """Return the timeline that follows `timeline`, and where it begins, once that one has ended."""
        later = [each for path in self.path.glob("*.history") if (each := int(path.stem, 16)) > timeline]
        if not later:
            return None
        return min(later), dict(parse_history(self.history(min(later))))[timeline]

    def discard_before(self, timeline: int, lsn: int) -> None:
        """Delete the segments of earlier timelines, and those before the one that contains `lsn`."""
        first = segment_name(timeline, lsn, self.segment_bytes)
        for path in self.path.iterdir():
            is_open = path.suffix == PARTIAL and path.name.startswith(first[:8])  # It is yet to be renamed.
            if SEGMENT_FILE.match(path.name) and path.name < first and not is_open:
                path.unlink()

    def _start(self, timeline: int, lsn: int) -> None:
        # In an empty directory, pg_receivewal would start at the server's current position.
        if not any(SEGMENT_FILE.match(path.name) for path in self.path.iterdir()):
            self.partial_segment(timeline, lsn).touch(mode=0o600)
        for path in self.path.glob(f"*{PARTIAL}"):
            if 0 < path.stat().st_size < self.segment_bytes:  # It was terminated while it padded the file.
                path.write_bytes(b"")
        # The spool is never reused after a crash, so syncing it would only cost time.
        argv = [str(self._tools.bin / TOOL), "-D", str(self.path), "--no-loop", "--no-sync", "--no-password"]
        env = self._tools.environment() | self._conninfo.environment(self._folder, APPLICATION_NAME)
        process = spawn(argv, env, cwd=self._folder, stdout=False, secrets=self._conninfo.secrets)
        self._process, self._was_full = self._running.enter_context(process), False
        closed = threading.Event()
        watcher = threading.Thread(target=self._watch, args=[process, closed], name="spool", daemon=True)
        watcher.start()
        self._running.callback(watcher.join)
        self._running.callback(closed.set)

    def _watch(self, process: ToolProcess, closed: threading.Event) -> None:
        """Enforce the size limit, also while the caller is blocked in an upload."""
        while not closed.wait(WATCH_SECONDS) and process.returncode is None:
            with suppress(OSError):
                if self._is_full(self._capacity):
                    self._was_full = True
                    process.kill()

    def _is_full(self, capacity: int) -> bool:
        segments = sum(1 for path in self.path.iterdir() if SEGMENT_FILE.fullmatch(path.name))
        return segments >= capacity or (segments > 1 and self._free_bytes(self.path) < RESERVE_BYTES)

    def _error(self, process: ToolProcess) -> PgToolsError:
        if SEGMENT_REMOVED.search(process.log):
            return WalRemoved("The server removed WAL before pgbr had stored it.")
        # Its last line only says that it has disconnected.
        log = process.log.removesuffix(f"{TOOL}: error: disconnected")
        reason = reveal(format_tool_error(TOOL, process.returncode or 0, log))  # Streaming quotes no rows.
        error = ReceiveFailed(f"WAL streaming from {self._conninfo.host_label} was interrupted: {reason}")
        note_lost_tunnel(self._folder, error)
        return error


def system_identifier_of(segment: bytes) -> str:
    """Return the identifier of the cluster that wrote a segment, given at least its first 32 bytes."""
    return str(SYSTEM_IDENTIFIER.unpack_from(segment)[0])
