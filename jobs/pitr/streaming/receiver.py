"""The receiver of one server, which connects, keeps pg_receivewal running and stores what arrives."""

from __future__ import annotations

import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from jobs.catalog.storages import is_reachable_here, require_destination
from jobs.errors import Conflict
from jobs.models.pitr import PitrServer
from jobs.pitr.points.recovery_points import PointFinder
from jobs.pitr.setup.enable import activate, start_new_history
from jobs.pitr.source import slot
from jobs.pitr.source.logins import server_session
from jobs.pitr.source.source_access import (
    EXPECTED_ERRORS,
    check_identifier,
    describe_interruption,
    source_conninfo,
    start_time,
)
from jobs.pitr.streaming import resume
from jobs.pitr.streaming.lease import Claim, LeaseLost
from jobs.pitr.streaming.progress import Progress
from jobs.pitr.streaming.uploader import Uploader
from jobs.pitr.wal.continuity import check_continues
from jobs.pitr.wal.position import Position
from jobs.pitr.wal.wal_files import OtherHistory, segment_bytes_of
from jobs.runtime import scratch
from jobs.runtime.host_identity import host_of
from jobs.runtime.programs import ensure_server_programs
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.indexer import WalIndexer
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.receive import SourceIdentity, Spool, WalRemoved, identify
from pgbr.storage.base import StopCheck, StoreError, never_stop

PART_SECONDS = 3.0  # The open segment is read at least this often, whatever the upload interval.
POLL_SECONDS = 0.25
STARTUP_SECONDS = 1.0  # pg_receivewal reports a refusal within this time.
STALL_SECONDS = 30.0  # A connection is replaced if the server's new WAL does not arrive for this long.
GAP_CHECK_SECONDS = 30.0


@dataclass
class _Connection:
    """A spool and its uploader. `source` is the state of the server when they were opened."""

    conninfo: Conninfo
    folder: Path
    source: SourceIdentity
    spool: Spool
    uploader: Uploader
    finder: PointFinder
    opened_at: float = field(default_factory=time.monotonic)
    advanced_at: float = field(default_factory=time.monotonic)
    part_due: float = 0.0
    stored_at: float = float("-inf")
    has_received: bool = False
    has_ended: bool = False


class Receiver:
    """Stores a server's WAL, one `step` at a time. Use it as a context manager, and from one thread."""

    def __init__(self, claim: Claim, progress: Progress, *, stop: StopCheck = never_stop) -> None:
        self._claim = claim
        self._progress = progress
        self._stop = stop
        self._resources = ExitStack()
        self._connection: _Connection | None = None
        self._tools: ServerTools | None = None
        self._removed_lsn: int | None = None  # The position that the server could no longer send.
        self._gap_check_due = 0.0
        self.reaches_storage = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End pg_receivewal and discard the spool. The next step continues from the stored WAL."""
        self._connection = None
        self._resources.close()

    @property
    def holds_last_copy(self) -> bool:
        """Whether the spool has WAL that is not stored, from a server that may be gone."""
        current = self._connection
        return current is not None and current.has_ended and current.uploader.has_unstored_wal

    def step(self, *, partial: bool = False) -> float | None:
        """Do the next piece of work, and return the seconds until the next step, or None after a failure.

        `partial` stores the open segment even if that is not due. Failures are reported in `Progress`. Raise
        `LeaseLost`, or an error of the metadata database, after which the step can be repeated.
        """
        try:
            return self._advance(self._connection or self._connect(), partial)
        except WalRemoved:
            self._removed_lsn = self._connection.uploader.read_lsn if self._connection else None
            self.close()
            return 0.0
        except EXPECTED_ERRORS as error:
            self._progress.failure = describe_interruption(error)
            if not isinstance(error, StoreError):
                self.close()
            return None

    def store_tail(self) -> None:
        """Store the WAL that the server has written so far, until `stop` or a failure intervenes."""
        if (current := self._connection) is None:
            return
        end_lsn = 0
        with suppress(*EXPECTED_ERRORS):
            end_lsn = identify(current.conninfo.with_connect_timeout(2), current.folder).flush_lsn
        while not self._stop() and self._connection is current:
            pause = self.step(partial=True)
            if pause is None or (pause and current.uploader.read_lsn >= end_lsn):
                return
            time.sleep(pause / 5)

    def _advance(self, current: _Connection, partial: bool) -> float:
        uploader, read_lsn, now = current.uploader, current.uploader.read_lsn, time.monotonic()
        # pg_receivewal is restarted after the spool was full, but never on a server that was not checked.
        is_replaced = self._progress.is_replaced
        error = None if is_replaced else current.spool.keep_receiving(uploader.timeline, read_lsn)
        current.has_ended = is_replaced or error is not None
        is_outdated = is_replaced or self._is_outdated(current)
        # Whatever arrived is stored before the spool is discarded, because the server may be gone.
        is_urgent, interval = partial or current.has_ended or is_outdated, self._progress.upload_seconds
        partial = is_urgent or now >= current.part_due
        hold = not (is_urgent or (partial and now >= current.stored_at + interval))
        has_more = uploader.advance(partial=partial, hold=hold)
        if uploader.read_lsn != read_lsn:
            current.has_received, current.advanced_at = True, time.monotonic()
        is_working = current.has_received or now > current.opened_at + STARTUP_SECONDS
        if error is None and is_working and uploader.is_up_to_date:
            self._progress.failure = ""
            self._check_gaps()
        if has_more:
            return 0.0
        if error is not None:
            raise error
        if is_outdated:
            self.close()
        elif partial and is_working:
            if not hold and uploader.read_lsn >= current.source.flush_lsn:  # A backlog does not wait.
                current.stored_at = now
            current.part_due = now + min(PART_SECONDS, interval)
            current.finder.refresh_names()
        return POLL_SECONDS

    def _is_outdated(self, current: _Connection) -> bool:
        """Return whether the address now leads to another timeline, or the connection has silently died."""
        sample = self._progress.latest
        if sample is None or sample.taken_at < current.opened_at:
            return False
        if not sample.is_standby and sample.timeline != current.source.timeline:
            return True
        if sample.flush_lsn <= current.uploader.read_lsn:
            current.advanced_at = max(current.advanced_at, sample.taken_at)
        return sample.taken_at - current.advanced_at > STALL_SECONDS and not current.uploader.has_unstored_wal

    def _check_gaps(self) -> None:
        """Request a base backup after a gap. Call this once WAL is stored again, or it would fail."""
        if time.monotonic() >= self._gap_check_due:
            resume.request_base_backup_after_gap(self._claim.load_server())
            self._gap_check_due = time.monotonic() + GAP_CHECK_SECONDS

    def _connect(self) -> _Connection:
        self.close()
        server = self._ready_server()
        self._tools = self._tools or ensure_server_programs(server.major or 0)
        conninfo, segment_bytes = source_conninfo(server), segment_bytes_of(server)
        folder = self._resources.enter_context(scratch.make_temporary_directory("wal"))
        self._progress.stored = None
        source = identify(conninfo, folder)
        check_identifier(server, source.system_identifier)
        start = self._find_start(server, conninfo, folder, source)
        spool = self._resources.enter_context(
            Spool(self._tools, conninfo, folder, segment_bytes, scratch.free_bytes)
        )
        indexer = WalIndexer(self._tools, folder / "index", segment_bytes)
        finder = PointFinder(server, conninfo, folder)
        finder.refresh_names()
        uploader = Uploader(self._claim, self._progress, spool, indexer, finder, start, self._stop)
        self._connection = _Connection(conninfo, folder, source, spool, uploader, finder)
        return self._connection

    def _ready_server(self) -> PitrServer:
        server = self._claim.load_server()
        self.reaches_storage = is_reachable_here(server.storage)
        require_destination(server.storage)
        if not self.reaches_storage:
            raise Conflict(
                f"The storage {server.storage.name!r} is a directory on the host "
                f"{host_of(server.storage.home)}, where no worker is streaming. Start a worker for the "
                "backup queue there."
            )
        if not server.system_identifier:  # It was enabled without a connection, from a configuration file.
            activate(server)
            return self._claim.load_server()
        return server

    def _find_start(
        self, server: PitrServer, conninfo: Conninfo, folder: Path, source: SourceIdentity
    ) -> Position:
        with server_session(server, conninfo) as conn:
            state, started = slot.state(conn, server.slot_name), start_time(conn)
        try:
            stored = check_continues(server, conninfo, folder, source)
        except OtherHistory as error:
            start_new_history(server, str(error))
            raise LeaseLost from None
        self._progress.checked_start, self._progress.is_replaced = started, False
        self._progress.stored = stored
        if stored is not None and self._removed_lsn is None:
            return stored
        # Even after a gap the slot is preferred, because a base backup may have started since its creation.
        kept_lsn = state.restart_lsn if state and not state.is_lost else None
        lsn = segment_start(kept_lsn or 0, segment_bytes_of(server))
        if kept_lsn and lsn > (self._removed_lsn or 0):
            timeline, is_gap = source.timeline_at(kept_lsn), self._removed_lsn is not None
        else:
            timeline, is_gap = source.timeline, True
            lsn = segment_start(source.flush_lsn - 1, segment_bytes_of(server))
        if is_gap or resume.is_unrelated(server, stored):
            resume.record_gap(server, stored, lsn)
            self._removed_lsn, self._gap_check_due = None, 0.0
        return Position(timeline, lsn, lsn)
