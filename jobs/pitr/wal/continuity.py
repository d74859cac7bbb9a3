"""Checking that a server continues the history whose WAL is stored.

A server that was reset to a snapshot or recovered has the same system identifier, and writes other WAL at the
same positions. So the end of the stored WAL is read from it again and compared.
"""

from __future__ import annotations

import os
import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from jobs.errors import Conflict
from jobs.models.pitr import BaseBackup, PitrServer, WalTimeline
from jobs.pitr.source import slot
from jobs.pitr.source.logins import server_session
from jobs.pitr.wal.position import Position
from jobs.pitr.wal.wal_files import OtherHistory, compare_file, live_files, segment_bytes_of
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.wal.lsn import format_lsn, parse_history, segment_start
from pgbr.postgres.wal.receive import SourceIdentity, identify
from pgbr.postgres.wal.records import PAGE_BYTES, SEGMENT_HEADER_BYTES
from pgbr.postgres.wal.replication import is_standby
from pgbr.postgres.wal.reread import reread

WENT_BACK = "The server has less WAL than pgbr has stored from it."
STANDBY_BEHIND = "The server is a standby that is behind the stored WAL. Wait until it catches up."
# The end of the record with which a primary ends a base backup: the backup's start, and padding.
BACKUP_END = struct.Struct("=Q6x")


def stored_position(server: PitrServer, source: SourceIdentity) -> Position | None:
    """Return the end of the stored WAL on the source's timelines, or None if there is none."""
    files = live_files(server).filter(timeline__in=[*source.ancestors, source.timeline])
    last = files.order_by("-timeline", "-start_lsn", "-end_lsn").first()
    if last is None:
        return None
    if last.timeline == source.timeline:
        return Position(last.timeline, last.end_lsn, last.records_end_lsn)
    switch_lsn = source.ancestors[last.timeline]
    # A standby may have been promoted before it had received everything that pgbr had.
    return Position(last.timeline, min(last.end_lsn, switch_lsn), min(last.records_end_lsn, switch_lsn))


def check_continues(
    server: PitrServer, conninfo: Conninfo, folder: Path, source: SourceIdentity
) -> Position | None:
    """Return `stored_position` if the source's WAL and base backups can be stored with the server's.

    Raise `OtherHistory` if it is a primary whose history must be stored separately, and `Conflict` if it is a
    standby or a former primary that should not be streamed. Also raise `PgToolsError`, `StoreError`,
    `CannotDecrypt` or `OSError`. `folder` is a temporary directory.
    """
    try:
        return _Check(server, conninfo, folder, source).run()
    except OtherHistory as error:
        if not _is_standby(server, conninfo):
            raise
        other = (
            f"{error} It is a standby, so point the database's URL to the current primary. To start a new "
            f"history from this standby, run `{command('pitr disable')}` and then `{command('pitr enable')}`."
        )
        raise Conflict(STANDBY_BEHIND if str(error) == WENT_BACK else other) from None


def why_not_continued(server: PitrServer, conninfo: Conninfo, folder: Path) -> str:
    """Return why `check_continues` refuses the source, or "". Raise its other errors."""
    try:
        check_continues(server, conninfo, folder, identify(conninfo, folder))
    except OtherHistory as error:
        return (
            f"{error} pgbr keeps the stored history under another name, and takes a base backup for a new "
            f"window by itself. See `{command('pitr status')}`."
        )
    except Conflict as error:
        return str(error)
    return ""


def _is_standby(server: PitrServer, conninfo: Conninfo) -> bool:
    with server_session(server, conninfo) as conn:
        return is_standby(conn)


class _Check:
    def __init__(self, server: PitrServer, conninfo: Conninfo, folder: Path, source: SourceIdentity) -> None:
        self._server = server
        self._conninfo = conninfo
        self._folder = folder
        self._source = source
        self._flush_lsn = source.flush_lsn
        self._segment_bytes = segment_bytes_of(server)
        rows = WalTimeline.objects.filter(server=server).values_list("timeline", "history")
        self._histories = {timeline: dict(parse_history(history)) for timeline, history in rows}

    def run(self) -> Position | None:
        self._check_timelines()
        stored = stored_position(self._server, self._source)
        if stored is not None:
            self._check_shares_wal(stored)
            self._check_wal(stored)
        self._check_not_overtaken()
        self._check_base_backup(stored)
        return stored

    def _check_timelines(self) -> None:
        ancestors = self._source.ancestors
        for timeline in self._histories.keys() & {*ancestors, self._source.timeline}:
            if self._histories[timeline] != {each: end for each, end in ancestors.items() if each < timeline}:
                raise OtherHistory(
                    f"The server's timeline {timeline} is not the stored one with that number."
                )

    def _check_not_overtaken(self) -> None:
        """Refuse a source whose timeline is older than the newest stored one."""
        own = self._source.timeline
        newest = live_files(self._server).order_by("-timeline").values_list("timeline", flat=True).first()
        if newest is None or newest <= own:
            return
        found = f"The server is on timeline {own}, but WAL of the later timeline {newest} is already stored."
        if own not in self._histories and own not in self._histories.get(newest, ()):
            raise OtherHistory(found)  # It was never the primary of the stored history.
        raise Conflict(
            f"{found} Point the database's URL to the current primary. If this server is the primary again, "
            f"run `{command('pitr disable')}` and then `{command('pitr enable')}`. What is stored stays "
            "recoverable."
        )

    def _check_shares_wal(self, stored: Position) -> None:
        """Refuse a source whose timeline branches off before all stored WAL.

        That is the case if its history file was lost, and someone wrote one with a made-up switch point.
        """
        if not live_files(self._server).filter(start_lsn__lte=stored.end_lsn).exists():
            raise OtherHistory(f"The server's timeline {self._source.timeline} starts before the stored WAL.")

    def _check_wal(self, stored: Position) -> None:
        if not self._has_reached(stored.records_end_lsn):
            raise OtherHistory(WENT_BACK)
        last = segment_start(stored.end_lsn - 1, self._segment_bytes)
        has_commits = self._compare_segment(stored, last)
        if has_commits is None and self._would_be_joined(stored):
            raise OtherHistory(
                f"The server no longer has the WAL before {format_lsn(stored.end_lsn)}, so pgbr cannot "
                "confirm that it continues the stored WAL."
            )
        if has_commits is False:  # Only the time of a commit is certain to differ between two histories.
            self._compare_segment(stored, last - self._segment_bytes)

    def _compare_segment(self, stored: Position, start_lsn: int) -> bool | None:
        """Return whether a segment's stored files have matching commits, or None if the source lacks it."""
        end_lsn = min(start_lsn + self._segment_bytes, stored.end_lsn, self._flush_lsn)
        rows = live_files(self._server).filter(timeline=stored.timeline)
        files = list(rows.filter(start_lsn__gte=start_lsn, start_lsn__lt=end_lsn))
        if not files:
            return False
        with self._segment(stored.timeline, end_lsn) as segment:
            if segment is None:
                return None
            compared = [file for file in files if compare_file(self._server, file, segment, end_lsn)]
        return any(file.commits and file.end_lsn <= end_lsn for file in compared)

    def _would_be_joined(self, stored: Position) -> bool:
        """Return whether the source's WAL would follow a segment that it has removed, without proof."""
        if stored.end_lsn % self._segment_bytes:
            return False
        own_end = live_files(self._server).filter(timeline=stored.timeline).order_by("-start_lsn", "-end_lsn")
        if self._source.ancestors.get(stored.timeline) == own_end[0].end_lsn:
            return False  # It was promoted exactly there.
        with server_session(self._server, self._conninfo) as conn:
            state = slot.state(conn, self._server.slot_name)
        if state is not None and state.restart_lsn == stored.records_end_lsn:
            return False  # pgbr advanced this slot after it had stored that WAL.
        if self._flush_lsn <= stored.end_lsn:
            return True
        with self._segment(self._source.timeline_at(stored.end_lsn), stored.end_lsn + 1) as segment:
            return segment is not None

    def _check_base_backup(self, stored: Position | None) -> None:
        """Check the newest base backup if it is ahead of the stored WAL, because new WAL completes it."""
        base = BaseBackup.objects.filter(server=self._server).order_by("consistent_at").last()
        if base is None or base.timeline != self._source.timeline_at(base.end_lsn - 1):
            return
        if stored is not None and base.end_lsn <= stored.end_lsn:
            return
        if not self._has_reached(base.end_lsn):
            raise OtherHistory(WENT_BACK)
        if base.backup.manifest_dict.get("from_standby"):
            return  # It ends without a record of its own.
        if base.end_lsn % PAGE_BYTES < SEGMENT_HEADER_BYTES + BACKUP_END.size:
            return  # A page header may interrupt the record.
        offset = base.end_lsn % self._segment_bytes - BACKUP_END.size
        with self._segment(base.timeline, base.end_lsn) as segment:
            found = os.pread(segment.fileno(), BACKUP_END.size, offset) if segment else None
        # Older manifests do not say whether they are from a standby.
        if found not in (None, BACKUP_END.pack(base.start_lsn)) and not _is_standby(
            self._server, self._conninfo
        ):
            raise OtherHistory("The server's WAL does not contain the newest base backup.")

    def _has_reached(self, lsn: int) -> bool:
        if self._flush_lsn < lsn:  # Another process may have stored more since the source was identified.
            self._flush_lsn = identify(self._conninfo, self._folder).flush_lsn
        return self._flush_lsn >= lsn

    @contextmanager
    def _segment(self, timeline: int, end_lsn: int) -> Iterator[IO[bytes] | None]:
        """Yield the source's segment that reaches `end_lsn`, up to there, or None if it was removed."""
        start_lsn = segment_start(end_lsn - 1, self._segment_bytes)
        with tempfile.TemporaryFile(dir=self._folder) as file:
            yield file if reread(self._conninfo, self._folder, timeline, start_lsn, end_lsn, file) else None
