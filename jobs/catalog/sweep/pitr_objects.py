"""The part of a sweep that compares the objects of point-in-time recovery (PITR) with their rows.

A WAL file without a row was left by a receiver that died, or predates a restore of the metadata database. It
is deleted only if its server is enabled, it is more than a day old, and it cannot extend a window: other
files hold its WAL, or it is older than all that retention keeps.
"""

from __future__ import annotations

import re
from collections import defaultdict
from itertools import islice
from typing import NamedTuple
from uuid import UUID

from django.db.models import F, Min, QuerySet
from django.utils import timezone

from jobs.catalog.lost_wal import MISSING_FAULT, mark_copies_lost, mark_lost, missing_wal
from jobs.catalog.sweep.orphans import MAX_INSPECTED, MIN_ORPHAN_AGE, same_location_ids
from jobs.catalog.sweep.report import ObjectTally, SweepReport
from jobs.metadata.connections import release_connection
from jobs.models import BackupCopy, Storage
from jobs.models.pitr import PitrServer, SecondCopy, WalCopy, WalFile
from pgbr.invocation import command
from pgbr.postgres.wal.lsn import parse_segment_name
from pgbr.storage.base import ObjectInfo, ObjectMissing, Store, StoreError, StoreInterrupted
from pgbr.storage.object_names import backup_file_key, manifest_key, split_pitr_key
from pgbr.util import shutdown
from pgbr.util.text import pluralize

WAL_NAME = re.compile(r"wal/([0-9A-F]{24})\.(\d{1,10})-(\d{1,10})\.[0-9a-f]{8}\.zst(?:\.age)?")
BATCH_SIZE = 1000
IMPORT_HINT = f"a pgbr superuser can import it with `{command('storage import')}`"
MISSING_REASON = "It was deleted or modified outside pgbr, or the disk is not mounted."


class WalName(NamedTuple):
    """The name of a WAL file's segment, and whether the file has the whole segment or only a piece."""

    segment: str = ""
    is_whole: bool = False
    is_piece: bool = False


def parse_wal_key(server: PitrServer, key: str) -> WalName:
    """Parse a WAL file's object path. Any other file is neither a whole segment nor a piece."""
    name = WAL_NAME.fullmatch(key.removeprefix(server.folder))
    if name is None:
        return WalName()
    is_whole = (int(name[2]), int(name[3])) == (0, server.segment_bytes)
    return WalName(name[1], is_whole=is_whole, is_piece=not is_whole)


class PitrScanner:
    """A scanner for the PITR objects in a storage's listing. Call `finish` after the last page."""

    def __init__(self, storage: Storage, store: Store, report: SweepReport) -> None:
        self._storage = storage
        self._store = store
        self._report = report
        self._seen: set[int] = set()  # the WAL rows whose object was listed with the right size
        self._orphans: dict[str, tuple[PitrServer, ObjectInfo]] = {}
        self._unknown: dict[str, ObjectTally] = defaultdict(ObjectTally)
        with release_connection():
            self._storage_ids = same_location_ids(storage)
            rows = PitrServer.objects.filter(storage__in=self._storage_ids)
            self._servers = {server.folder: server for server in rows}
            seconds = SecondCopy.objects.filter(storage__in=self._storage_ids)
            self._seconds = {second.folder: second for second in seconds}
        self._copy_sizes: dict[str, int] = {}  # by key, of the objects in their folders

    def scan_page(self, infos: list[ObjectInfo]) -> None:
        """Classify objects whose keys satisfy `is_pitr_key`."""
        directories = defaultdict(list)
        for info in infos:
            directories[split_pitr_key(info.key)[0]].append(info)
        for directory, found in directories.items():
            if server := self._servers.get(directory):
                self._scan_server(server, found)
            elif directory in self._seconds:
                for info in found:
                    self._report.known.tally(info.size)
                    self._copy_sizes[info.key] = info.size
            else:
                for info in found:
                    self._unknown[directory].tally(info.size)

    def _scan_server(self, server: PitrServer, infos: list[ObjectInfo]) -> None:
        keys = {backup_file_key(info.key) for info in infos}
        with release_connection():
            rows = WalFile.objects.filter(server=server, storage_key__in=keys)
            files = {key: (pk, size) for key, pk, size in rows.values_list("storage_key", "pk", "size")}
            copies = BackupCopy.objects.filter(storage__in=self._storage_ids, storage_key__in=keys)
            known = {*files, *copies.values_list("storage_key", flat=True)}
            if self._storage.as_of:  # Its import leaves these out on purpose.
                known |= _replaced_pieces(server, keys - known)
        for info in infos:
            key, name = backup_file_key(info.key), split_pitr_key(info.key)[1]
            if info.key in files and files[key][1] == info.size:
                self._seen.add(files[key][0])
            if key in known or name == "server.json" or name.endswith(".history"):
                self._report.known.tally(info.size)
            elif WAL_NAME.fullmatch(backup_file_key(name)) and len(self._orphans) < MAX_INSPECTED:
                if info.key == key or key not in self._orphans:
                    self._orphans[key] = server, info
            elif info.key == key:
                self._report.strays.add(key, info.size, f"pgbr has no record of it; {IMPORT_HINT}")

    def finish(self) -> None:
        """Record missing and returned WAL files, and delete unneeded orphans. Raise `StoreError`."""
        for directory, tally in self._unknown.items():
            words = f"{pluralize(tally.count, 'file')} of an unknown server's point-in-time recovery"
            self._report.strays.add(directory, tally.bytes, f"{words}; {IMPORT_HINT}")
        for server in self._servers.values():
            if server.storage_id == self._storage.pk:
                self._check_rows(server)
                if server.enabled:
                    self._discard_partial_files(server)
        for second in self._seconds.values():
            if second.storage_id == self._storage.pk:
                self._check_copies(second)
        # This comes last, so that only files that really exist make an orphan redundant.
        for key, (server, info) in self._orphans.items():
            self._handle_orphan(server, key, info)

    def _check_rows(self, server: PitrServer) -> None:
        lost = self._unlisted(WalFile.objects.filter(server=server, delete_after=None))
        with release_connection():
            if lost:
                count = pluralize(len(lost), "WAL file")
                reason = f"The storage {self._storage.name!r} lacks {count}. {MISSING_REASON}"
                mark_lost(server, lost, reason, missing=True)
            missing = missing_wal().filter(server=server)
            back = [pk for pk in missing.values_list("pk", flat=True) if pk in self._seen]
            for file in missing.filter(pk__in=back):
                self._report.back.add(file.storage_key, file.size, "found again")
            missing.filter(pk__in=back).update(delete_after=None)
            only = WalCopy.objects.filter(second__server=server, original_fault=MISSING_FAULT)
            back = [pk for pk in only.values_list("file_id", flat=True) if pk in self._seen]
            only.filter(file_id__in=back).update(original_fault="")

    def _check_copies(self, second: SecondCopy) -> None:
        """Have the WAL files and the metadata that a second storage lacks written again."""
        with release_connection():
            rows = second.files.filter(is_stored=True, file__delete_after=None, file__size__gt=0)
            expected = list(rows.values_list("pk", "storage_key", "file__size"))
        lost, without_manifest = [], []
        for pk, key, size in expected:
            if self._copy_sizes.get(key) != size and _size_of(self._store, key) != size:
                lost.append(pk)
            elif not (self._copy_sizes.get(manifest_key(key)) or _size_of(self._store, manifest_key(key))):
                without_manifest.append(pk)
        with release_connection():
            mark_copies_lost(second.server, lost)
            if not second.server.storage.lost_at:  # An only copy stays in use: recoveries need no manifest.
                WalCopy.objects.filter(pk__in=without_manifest, original_fault="").update(is_stored=False)
            SecondCopy.objects.filter(pk=second.pk).exclude(described="").update(described="outdated")

    def _unlisted(self, rows: QuerySet[WalFile]) -> list[int]:
        """Return the ids of the rows whose object is neither in the listing nor found by its key."""
        with release_connection():
            unseen = iter([pk for pk in rows.values_list("pk", flat=True) if pk not in self._seen])
        lost = []
        while batch := list(islice(unseen, BATCH_SIZE)):
            with release_connection():
                files = list(rows.filter(pk__in=batch))
            lost += [file.pk for file in files if not _is_stored(self._store, file)]
        return lost

    def _discard_partial_files(self, server: PitrServer) -> None:
        try:
            self._store.discard_stale(f"{server.folder}wal/", timezone.now() - MIN_ORPHAN_AGE)
        except StoreError as error:
            if error.transient:
                raise

    def _handle_orphan(self, server: PitrServer, key: str, info: ObjectInfo) -> None:
        _require_running()
        with release_connection():
            if WalFile.objects.filter(server=server, storage_key=key).exists():
                return  # It was listed just before the receiver saved its row.
            reason = self._reason_to_keep(server, key, info)
        try:
            if not reason and self._store.locked_until(info.key):
                reason = "it is under an object lock"
            if not reason:
                self._store.delete(key)
                self._store.delete(manifest_key(key))
        except StoreError as error:
            if error.transient:
                raise
            reason = str(error)
        if reason:
            self._report.strays.add(key, info.size, reason)
        else:
            self._report.deleted.add(key, info.size, "no recovery window can use this WAL file")

    def _reason_to_keep(self, server: PitrServer, key: str, info: ObjectInfo) -> str:
        if not server.enabled or server.storage_id != self._storage.pk:
            return f"pgbr has no record of it; {IMPORT_HINT}"
        if timezone.now() - info.modified < MIN_ORPHAN_AGE:
            return "it is less than a day old"
        return "" if _is_redundant(server, key) else f"no other file has this WAL; {IMPORT_HINT}"


def _replaced_pieces(server: PitrServer, keys: set[str]) -> set[str]:
    """Return the keys that are pieces of a segment which is also recorded as a whole."""
    if (size := server.segment_bytes) is None:
        return set()
    segments = {}
    for key in keys:
        name = parse_wal_key(server, key)
        if name.is_piece:
            segments[key] = parse_segment_name(name.segment, size)
    rows = WalFile.objects.filter(server=server, delete_after=None, end_lsn=F("start_lsn") + size)
    rows = rows.filter(start_lsn__in={start for _, start in segments.values()})
    whole = set(rows.values_list("timeline", "start_lsn"))
    return {key for key, segment in segments.items() if segment in whole}


def _is_redundant(server: PitrServer, key: str) -> bool:
    name = WAL_NAME.fullmatch(split_pitr_key(key)[1])
    if name is None or server.segment_bytes is None:
        return False
    timeline, segment = parse_segment_name(name[1], server.segment_bytes)
    start, end = segment + int(name[2]), segment + int(name[3])
    rows = WalFile.objects.filter(server=server)
    oldest = rows.aggregate(timeline=Min("timeline"), start=Min("start_lsn"))
    if oldest["start"] is not None and timeline <= oldest["timeline"] and end <= oldest["start"]:
        return True
    others = rows.filter(delete_after=None, timeline=timeline, start_lsn__range=(segment, end))
    for first, last in others.order_by("start_lsn").values_list("start_lsn", "end_lsn"):
        if first <= start:
            start = max(start, last)
    return start >= end


def _require_running() -> None:
    if shutdown.is_requested():
        raise StoreInterrupted("The worker was stopped during the scan.", transient=True)


def _is_stored(store: Store, file: WalFile) -> bool:
    return _size_of(store, file.storage_key) == file.size


def _size_of(store: Store, key: str) -> int | None:
    _require_running()
    try:
        return store.including_hidden().stat(key).size
    except ObjectMissing:
        return None


def report_missing_wal(storage_id: UUID, report: SweepReport) -> None:
    """Add a storage's missing WAL files to the report, including those that earlier scans found."""
    rows = missing_wal().filter(server__storage_id=storage_id).order_by("storage_key")
    for key, size in rows.values_list("storage_key", "size"):
        report.lost.add(key, size, f"The WAL file is missing. {MISSING_REASON}")


def recheck_missing_wal(storage_id: UUID, store: Store, report: SweepReport) -> None:
    """Return missing WAL files to their windows if they are back, as after a remount. Raise `StoreError`.

    This runs often, so it stops at the newest file that is still missing. The daily scan checks them all.
    """
    rows = missing_wal().filter(server__storage_id=storage_id).order_by("-pk")
    while True:
        with release_connection():
            files = list(rows[:BATCH_SIZE])
        back = []
        for file in files:
            if not _is_stored(store, file):
                break
            back.append(file.pk)
            report.back.add(file.storage_key, file.size, "found again")
        with release_connection():
            missing_wal().filter(pk__in=back).update(delete_after=None)
        if len(back) < BATCH_SIZE:
            return
