"""The monitor of a streamed server, which manages its slot and reports its lag and errors.

It runs beside the receiver, so that it protects the server's disk even while an upload hangs or the metadata
database is down. Each check uses a new session, because a lasting one would block a smart shutdown.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

from django.db.models import Q, Value
from django.db.models.functions import Coalesce, Greatest, Now
from django.db.utils import Error

from jobs.metadata.sql import sanitize_text
from jobs.models.pitr import PitrServer, WalFile
from jobs.pitr import standby
from jobs.pitr.recovery.server_requirements import read_needs, updated_needs
from jobs.pitr.source import logins, slot
from jobs.pitr.source.slot_losses import after_creation, after_own_drop
from jobs.pitr.source.source_access import (
    EXPECTED_ERRORS,
    check_identifier,
    describe_interruption,
    source_conninfo,
    start_time,
)
from jobs.pitr.source.source_settings import UNLIMITED, WAL_LIMIT, read_source_settings
from jobs.pitr.streaming.barriers import check_wal_level
from jobs.pitr.streaming.lease import Claim, LeaseLost
from jobs.pitr.streaming.progress import COMMIT_MARGIN, Progress, Sample
from jobs.pitr.wal.position import Position
from jobs.pitr.wal.upload_interval import current_seconds
from jobs.pitr.wal.wal_files import segment_bytes_of
from jobs.runtime import scratch
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.wal import replication
from pgbr.postgres.wal.lsn import parse_lsn
from pgbr.postgres.wal.records import PAGE_BYTES, PAGE_HEADER_BYTES, SEGMENT_HEADER_BYTES

SESSION_SECONDS = 15.0

# The insert position includes asynchronous commits, which are not flushed yet. The clock is read first.
PRIMARY_POSITION = """
SELECT statement_timestamp(), pg_current_wal_insert_lsn()::text, pg_current_wal_flush_lsn()::text,
    substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)
"""
STANDBY_POSITION = f"""
SELECT {standby.REPLAYED_UNTIL}, greatest(pg_last_wal_replay_lsn(), pg_last_wal_receive_lsn())::text
"""
FACTS = "SELECT system_identifier::text, pg_is_in_recovery() FROM pg_control_system()"
# PostgreSQL flushes an asynchronous commit within three times wal_writer_delay. This allows for a slow disk.
FLUSH_MARGIN = timedelta(seconds=2)
NO_SLOT = (
    "pgbr has given up its replication slot so that WAL does not fill the server's disk. The server can now "
    "remove WAL that is not stored yet. The slot is created again once pgbr has caught up."
)
TOO_SLOW = "If this recurs, raise the limit on retained WAL or use a faster storage."

log = logging.getLogger(__name__)


class Monitor:
    """The periodic check of one server. `metadata` is entered around each use of the metadata database."""

    def __init__(
        self,
        claim: Claim,
        server: PitrServer,
        progress: Progress,
        metadata: Callable[[], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        self._claim = claim
        self._server = server
        self._progress = progress
        self._metadata = metadata
        self._has_slot = server.slot_exists
        self._slot_lsn: int | None = None
        self._losses = server.slot_losses
        self._host = server.source_host
        self._reaches_metadata = True
        self._logins = logins.Logins(server)
        self._standby_error = ""
        self._logged = ""
        self._resources = ExitStack()
        self._tunneled: tuple[Conninfo, Path] | None = None

    def close(self) -> None:
        """Close the SSH tunnel, if there is one. The next step opens another."""
        self._tunneled = None
        self._resources.close()

    def step(self) -> None:
        """Check the server and save the result. Raise `LeaseLost`, or an error of the metadata database."""
        values: dict[str, Any] = {"source_host": ""}
        error = ""
        if self._reaches_metadata:  # During an outage, the check of the slot does not wait for it.
            with suppress(Error), self._metadata():
                self._logins.load()
        self._reaches_metadata = False
        try:
            if self._server.system_identifier:
                values = self._check_source()
        except EXPECTED_ERRORS as failure:
            error = describe_interruption(failure)
            self.close()
        with self._metadata():
            values["slot_losses"] = self._losses
            self._claim.fence.update(**values, **self._record_completeness(), **self._error_columns(error))
            self._server = self._claim.load_server()
            self._progress.upload_seconds = current_seconds(self._server)
            self._logins.save()
        self._reaches_metadata = True

    def _check_source(self) -> dict[str, Any]:
        try:
            return self._check_through(partial(logins.connect_anyhow, self._logins))
        except logins.SessionEnded:
            return self._check_through(logins.connect_physical)

    def _check_through(self, connect: Callable[[Conninfo, Path], Session]) -> dict[str, Any]:
        stored, conninfo = self._progress.stored, source_conninfo(self._server)
        folder = self._tunnel_directory(conninfo)
        with logins.session(conninfo, connect, SESSION_SECONDS, folder) as conn:
            self._notice_host(conninfo, conn, folder)
            if not self._progress.is_checked(start_time(conn)):
                stored = None
            has_sql, self._standby_error = not replication.is_physical(conn), ""
            sample = self._take_sample(conn, stored) if has_sql else self._take_physical_sample(conn)
            if has_sql:
                check_wal_level(conn)
            self._progress.add(sample, stored)
            lag = max(sample.flush_lsn - stored.end_lsn, 0) if stored else None
            # After a failover, positions on the old timeline say nothing about the new one.
            is_current = stored is not None and stored.timeline == sample.timeline
            retained = self._maintain_slot(conn, stored if is_current else None, lag, sample.timeline)
            values: dict[str, Any] = {"retained_bytes": retained, "is_standby": sample.is_standby}
            values["source_host"] = self._host
            if has_sql:
                self._logins.notice_reload(conn)
                values["source_settings"] = read_source_settings(conn)
                values["recovery_needs"] = updated_needs(self._server.recovery_needs, read_needs(conn))
            elif self._server.source_settings:  # Drills take any value to mean that all are known.
                values["source_settings"] = self._settings_without_sql(conn)
        return values | ({} if lag is None else {"lag_bytes": lag})

    def _settings_without_sql(self, conn: Session) -> dict[str, str]:
        """Return the last known settings, updating only the version and whether WAL is unlimited."""
        settings = dict(self._server.source_settings)
        for name in ("server_version", "server_version_num"):
            settings[name] = replication.show(conn, name)
        if replication.show(conn, WAL_LIMIT) == UNLIMITED:
            settings[WAL_LIMIT] = UNLIMITED
        elif settings.get(WAL_LIMIT) == UNLIMITED:
            del settings[WAL_LIMIT]
        return settings

    def _notice_host(self, conninfo: Conninfo, conn: Session, folder: Path | None) -> None:
        """Record which of several hosts has answered. A slot that a new host lacks was not lost."""
        host = conninfo.host_reached(conn.info, folder) if len(conninfo.split_hosts()) > 1 else ""
        if self._host and host != self._host:
            self._losses, self._slot_lsn = after_own_drop(self._losses), None
        self._host = host

    def _tunnel_directory(self, conninfo: Conninfo) -> Path | None:
        """Return the directory that keeps a tunnel open. A login for each check would flood the SSH log."""
        if self._tunneled:
            tunneled_conninfo, directory = self._tunneled
            if tunneled_conninfo == conninfo:
                return directory
            self.close()
        if not conninfo.ssh:
            return None
        directory = self._resources.enter_context(scratch.make_temporary_directory("monitor"))
        self._tunneled = (conninfo, directory)
        return directory

    def _take_sample(self, conn: Session, stored: Position | None) -> Sample:
        taken_at = time.monotonic()
        identifier, is_standby = conn.execute(FACTS).fetchall()[0]
        check_identifier(self._server, identifier)
        if is_standby:
            self._standby_error, age = standby.read_upstream(conn)
            until, received = conn.execute(STANDBY_POSITION).fetchall()[0]
            lsn = parse_lsn(received)
            return Sample(stored.timeline if stored else 0, lsn, lsn, until, taken_at, True, age)
        now, inserted, flushed, timeline = conn.execute(PRIMARY_POSITION).fetchall()[0]
        written = without_page_header(parse_lsn(inserted), segment_bytes_of(self._server))
        return Sample(int(timeline, 16), written, parse_lsn(flushed), now - COMMIT_MARGIN, taken_at)

    def _take_physical_sample(self, conn: Session) -> Sample:
        """Take a sample without SQL, which shows only the WAL that is flushed."""
        taken_at = time.monotonic()
        until, is_standby = None, replication.is_standby(conn)
        if not is_standby:
            delay = replication.show(conn, "wal_writer_delay")  # It is at most 10 s.
            milliseconds = int(delay.rstrip("ms")) * (1 if delay.endswith("ms") else 1000)
            until = replication.server_clock(conn) - 3 * timedelta(milliseconds=milliseconds) - FLUSH_MARGIN
        system = replication.identify_system(conn)
        check_identifier(self._server, system.identifier)
        lsn = system.flush_lsn
        return Sample(system.timeline, lsn, lsn, until, taken_at, is_standby, None if is_standby else 0.0)

    def _maintain_slot(self, conn: Session, stored: Position | None, lag: int | None, timeline: int) -> int:
        """Advance, drop or recreate the slot, and return the bytes that it then retains."""
        name, limit = self._server.slot_name, self._server.max_retained_bytes
        state = self._slot_state(conn)
        if state is not None and state.is_lost:
            self._drop_slot(conn)
            state = None
        if state is None:
            # Without a margin, a new slot would be given up again at once.
            if lag is None or lag > limit // 2:
                return 0
            self._create_slot(conn, timeline)
            state = self._slot_state(conn)
        # A standby sends WAL before it has replayed it, but cannot move a slot that far.
        lsn = min(stored.records_end_lsn, state.current_lsn) if stored and state else 0
        if state is not None and (state.restart_lsn or 0) < lsn and slot.advance(conn, name, lsn):
            self._slot_lsn = lsn
            state = self._slot_state(conn)
        if state is not None and state.retained_bytes > limit:
            self._drop_slot(conn)
            log.warning("dropped the slot on %s, which retained %d bytes", self._server, state.retained_bytes)
            return 0
        return state.retained_bytes if state else 0

    def _slot_state(self, conn: Session) -> slot.SlotState | None:
        state = slot.state(conn, self._server.slot_name, self._slot_lsn)
        self._has_slot, self._slot_lsn = state is not None, state.restart_lsn if state else None
        return state

    def _drop_slot(self, conn: Session) -> None:
        slot.drop(conn, self._server.slot_name)
        self._losses = after_own_drop(self._losses)
        self._has_slot, self._slot_lsn = False, None

    def _create_slot(self, conn: Session, timeline: int) -> None:
        with self._metadata():
            if not self._claim.fence.update(slot_exists=True):
                raise LeaseLost
        if slot.create(conn, self._server.slot_name):
            self._losses = after_creation(self._losses, timeline)
        with self._metadata():
            is_enabled = PitrServer.objects.filter(id=self._server.id, enabled=True).exists()
        if not is_enabled:  # Whoever disabled it meanwhile may have found no slot to drop.
            slot.drop(conn, self._server.slot_name)
            raise LeaseLost
        log.info("created the slot on %s again", self._server)

    def _record_completeness(self) -> dict[str, Any]:
        """Extend the newest file's `complete_until` without an upload, and return the server's columns."""
        stored, latest = self._progress.stored, self._progress.latest
        sample = self._progress.newest_covered(stored.timeline, stored.end_lsn) if stored else None
        if stored and sample and sample.time:
            WalFile.objects.filter(
                Q(complete_until=None) | Q(complete_until__lt=sample.time),
                server=self._server,
                timeline=stored.timeline,
                start_lsn__gte=stored.end_lsn - segment_bytes_of(self._server),
                end_lsn=stored.end_lsn,
                delete_after=None,
            ).update(complete_until=sample.time)
        times: list[Any] = []
        if sample and sample.age is not None:
            times.append(Now() - timedelta(seconds=time.monotonic() - sample.taken_at + sample.age))
        if latest and latest.is_standby and (until := standby.stored_until(self._server)):
            return {"caught_up_at": Greatest("caught_up_at", Value(until), *times)}
        return {"caught_up_at": times[0]} if times else {}

    def _error_columns(self, own_error: str) -> dict[str, Any]:
        failure = self._progress.failure
        if failure is None and not own_error and not self._standby_error:
            return {}  # The previous receiver's error stands until this one has stored something.
        error = own_error or f"{self._standby_error} {failure or ''}".strip()
        if not self._has_slot and not own_error and self._server.system_identifier and self._is_far_behind():
            error = f"{error} {NO_SLOT}" if error else f"{NO_SLOT} {TOO_SLOW}"
        if error != self._logged:
            self._logged = error
            log.warning("WAL of %s: %s", self._server, error or "it is being stored again")
        if not error:
            return {"error": "", "error_since": None}
        return {"error": sanitize_text(error), "error_since": Coalesce("error_since", Now())}

    def _is_far_behind(self) -> bool:
        stored, latest = self._progress.stored, self._progress.latest
        if stored is None or latest is None:
            return latest is not None
        return latest.flush_lsn - stored.end_lsn > self._server.max_retained_bytes // 2


def without_page_header(lsn: int, segment_bytes: int) -> int:
    """Return the end of the WAL, given the next record's position, which is after any page header."""
    if lsn % segment_bytes == SEGMENT_HEADER_BYTES:
        return lsn - SEGMENT_HEADER_BYTES
    return lsn - PAGE_HEADER_BYTES if lsn % PAGE_BYTES == PAGE_HEADER_BYTES else lsn
