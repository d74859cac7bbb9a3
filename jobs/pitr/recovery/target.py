"""The target of a recovery, the stored files that lead to it, and the last WAL record to replay."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import takewhile
from pathlib import Path

from django.db import connection
from django.db.utils import Error

from jobs.catalog.artifact import BackupFile, backup_files
from jobs.catalog.storages import require_reachable
from jobs.errors import ServiceError
from jobs.metadata.connections import is_outage
from jobs.models.pitr import PitrServer, RecoveryPoint, WalFile, WalTimeline
from jobs.pitr.base_backup.lineage import lineage_of
from jobs.pitr.points.recovery_points import unfinished_drop_lsn
from jobs.pitr.recovery.unpack import require_space
from jobs.pitr.unsafe_incrementals import flaw_of
from jobs.pitr.wal.wal_files import fetch_wal, segment_bytes_of
from jobs.pitr.windows import RecoveryPlan, plan_recovery
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.servers.server_tools import ServerTools
from pgbr.postgres.wal.lsn import format_lsn, history_name, segment_start
from pgbr.postgres.wal.target import Stop, find_stop
from pgbr.util.text import format_bytes

OUTAGE_SECONDS = 2.0  # between attempts while the metadata database is unreachable
MAX_WARNINGS = 3  # Every download may add one.
SKIPPED_TIMELINE = "# pgbr skipped this timeline when it recovered the server.\n"


@dataclass(frozen=True)
class RecoveryTarget:
    """The time `at` on a server, or the moment just before `point`.

    `keys` are private keys to try besides the stored ones. `database` is the one that must be intact, if any.
    """

    server: PitrServer
    at: datetime | None = None
    point: RecoveryPoint | None = None
    keys: Sequence[str] = field(default=(), repr=False)
    database: str = ""


@dataclass(frozen=True)
class Route:
    """A recovery's inputs. `lineage` has the copies of each base backup to combine, the full one first.

    `before_lsn` limits the replay.
    `new_timeline` is the one that the server takes at its promotion, or 0 to let PostgreSQL choose.
    `warnings` says if the base backup is unsafe, and collects the reasons why second copies were read.
    """

    target: RecoveryTarget
    plan: RecoveryPlan
    lineage: list[list[BackupFile]]
    before_lsn: int | None
    histories: dict[int, str]  # by timeline
    new_timeline: int = 0
    warnings: list[str] = field(default_factory=list)

    @property
    def base(self) -> BackupFile:
        return self.lineage[-1][0]

    @property
    def has_index(self) -> bool:
        return "index" in self.base.manifest

    @property
    def has_wal(self) -> bool:
        """Whether the base backup contains the WAL that was written during it."""
        return bool(self.base.manifest.get("has_wal", True))

    @property
    def open_transactions(self) -> dict[int, int]:
        """The OID of the database of each transaction that had written before the base backup, if known."""
        return {int(xid): oid for xid, oid in self.base.manifest.get("open_transactions", {}).items()}

    @property
    def first_lsn(self) -> int:
        """A position in the first segment that must be downloaded."""
        return self.plan.base.end_lsn - 1 if self.has_wal else self.plan.base.start_lsn

    @property
    def segment_bytes(self) -> int:
        return segment_bytes_of(self.target.server)

    def segments(self, first_lsn: int, last_lsn: int | None = None) -> dict[int, list[WalFile]]:
        """Return the files of each segment from `first_lsn` to `last_lsn`, by its start and in order."""
        size = self.segment_bytes
        found: dict[int, list[WalFile]] = {}
        for file in self.plan.files:
            start = segment_start(file.start_lsn, size)
            if first_lsn < start + size and (last_lsn is None or start <= last_lsn):
                found.setdefault(start, []).append(file)
        return dict(sorted(found.items()))

    def write_histories(self, folder: Path) -> None:
        for timeline, content in self.histories.items():
            (folder / history_name(timeline)).write_text(content, encoding="utf-8")
        # PostgreSQL takes the first number without a history file. A standby looks for the latest timeline in
        # the same way, and fetches every file up to it, so these stay.
        for timeline in range(self.plan.timeline + 1, self.new_timeline):
            (folder / history_name(timeline)).write_text(SKIPPED_TIMELINE, encoding="utf-8")

    def fetch(self, files: Iterable[WalFile], folder: Path, control: JobControl) -> None:
        """Assemble the segments of `files` in `folder`, waiting out an outage of the metadata database."""
        files, size = list(files), self.segment_bytes
        require_space(folder.parent, size * len({file.start_lsn // size for file in files}))
        while True:
            try:
                # The jobs' shared connection is not used, because it would be held during the download.
                found = fetch_wal(self.target.server, files, folder, self.target.keys, stop=control.stopped)
                break
            except CannotDecrypt as error:
                raise JobFailed(str(error)) from error
            except Error as error:
                if not is_outage(error):
                    raise
            connection.close()
            control.wait(OUTAGE_SECONDS)
            control.check()
        found = [note for note in found if note not in self.warnings]
        self.warnings.extend(found[: max(0, MAX_WARNINGS - len(self.warnings))])


def plan_route(target: RecoveryTarget) -> Route:
    """Look up what a recovery must read. Raise `JobFailed`, or `HandBack` if another host has the storage."""
    require_reachable(target.server.storages)
    try:
        plan = plan_recovery(target.server, at=target.at, point=target.point)
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    before_lsn = target.point.stop_lsn if target.point else None
    if target.at and target.database:
        before_lsn = unfinished_drop_lsn(target.server, target.database, target.at, plan.timeline)
    return route_for(target, plan, before_lsn)


def route_for(target: RecoveryTarget, plan: RecoveryPlan, before_lsn: int | None = None) -> Route:
    """Look up the base backups' files and the timeline histories of a plan. Raise `JobFailed`."""
    try:
        lineage = [backup_files(base.backup, keys=target.keys) for base in lineage_of(plan.base)]
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    histories = WalTimeline.objects.filter(server=target.server, timeline__lte=plan.timeline)
    route = Route(target, plan, lineage, before_lsn, dict(histories.values_list("timeline", "history")))
    if flaw := flaw_of(plan.base):
        route.warnings.append(flaw.warning)
    return route


def locate_stop(route: Route, tools: ServerTools, data: Path, scratch: Path, control: JobControl) -> Stop:
    """Return the last record to replay. `data` is the unpacked base backup.

    Only the WAL around the target is downloaded, into `scratch`. Raise `JobFailed`, `PgToolsError` or
    `StoreError`.
    """
    base, folder = route.plan.base, scratch / "wal-at-target"
    skip_to = _scan_start(route)
    # Of the WAL that was written during a long backup, only the end is needed.
    during = _files_during_backup(route)
    start_lsn = max((file.records_end_lsn for file in during), default=base.start_lsn)
    try:
        route.fetch(_files_to_scan(route, start_lsn, skip_to), folder, control)
        stop = find_stop(
            tools,
            [folder, data / "pg_wal"],
            scratch=scratch,
            segment_bytes=route.segment_bytes,
            start_lsn=start_lsn,
            consistent_lsn=base.end_lsn,
            end_lsn=route.plan.records_end_lsn,
            at=route.target.at,
            before_lsn=route.before_lsn,
            skip_to=skip_to,
            check=control.check,
        )
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    if stop.lsn < skip_to:
        raise JobFailed(
            f"The stored WAL after {format_lsn(skip_to)} lacks the commits that were recorded for it, so the "
            "target cannot be located. Select another target."
        )
    commits = [stop.last_commit_at, *(file.last_commit_at for file in during)]
    last_commit_at = max(filter(None, commits), default=None)
    return replace(stop, last_commit_at=last_commit_at, is_start=stop.lsn == base.start_lsn)


def _files_during_backup(route: Route) -> list[WalFile]:
    """Return the files whose records end during the base backup, unless it contains that WAL itself."""
    if route.has_wal:
        return []
    base = route.plan.base
    return [file for file in _shared_files(route) if base.start_lsn < file.records_end_lsn < base.end_lsn]


def _files_to_scan(route: Route, start_lsn: int, skip_to: int) -> list[WalFile]:
    """Return the files from `start_lsn` to the base backup's end, if it lacks them, and from `skip_to` on."""
    last_lsn_of_base = route.plan.base.end_lsn - 1
    segments: dict[int, list[WalFile]] = {}
    if not route.has_wal:
        segments = route.segments(start_lsn, last_lsn_of_base)
    segments |= route.segments(max(skip_to, last_lsn_of_base))
    found: list[WalFile] = []
    for files in segments.values():
        found += files
    return found


def _shared_files(route: Route) -> list[WalFile]:
    """Return the files without an ancestor's last, which may have records that the next timeline lacks."""
    files = route.plan.files
    firsts = {file.timeline: file.start_lsn for file in reversed(files)}
    return [
        file
        for file in files
        if all(file.end_lsn <= start for timeline, start in firsts.items() if timeline > file.timeline)
    ]


def _scan_start(route: Route) -> int:
    """Return a record boundary shortly before the last commit to replay, or 0 for the base backup's end."""
    at, before_lsn = route.target.at, route.before_lsn

    def precedes_target(file: WalFile) -> bool:
        in_time = at is None or file.last_commit_at is None or file.last_commit_at <= at
        return in_time and (before_lsn is None or file.records_end_lsn <= before_lsn)

    earlier = list(takewhile(precedes_target, _shared_files(route)))
    last = next((file for file in reversed(earlier) if file.commits), None)
    boundaries = (file.records_end_lsn for file in earlier if last and file.end_lsn <= last.start_lsn)
    start = max(boundaries, default=0)
    return start if start > route.plan.base.end_lsn else 0


def describe_cost(routes: Sequence[Route], unpacked_bytes: int) -> str:
    """Return a sentence with an estimate for these recoveries, given what one of them unpacks."""
    downloaded = 0.0
    wal_bytes = 0
    for route in routes:
        share = min(unpacked_bytes / max(route.plan.base.data_bytes, 1), 1)
        downloaded += share * sum(copies[0].size for copies in route.lineage)
        for file in route.plan.files:
            if file.end_lsn > route.first_lsn:
                downloaded += file.size
                wal_bytes += file.end_lsn - file.start_lsn
    return (
        f"The replay downloads about {format_bytes(round(downloaded))}, unpacks "
        f"{format_bytes(unpacked_bytes * len(routes))} and applies {format_bytes(wal_bytes)} of WAL."
    )
