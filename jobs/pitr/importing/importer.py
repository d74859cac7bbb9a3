"""Import of the point-in-time recovery data in a storage, which needs neither the source nor a private key.

A new server is imported disabled, with a new id. The instance that wrote its folder may still be
running, so this one adds only reservations of timelines to the folder, and deletes nothing automatically.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import timedelta
from itertools import chain, islice
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.catalog.importing.importer import (
    BATCH_SIZE,
    MAX_CONCURRENT_READS,
    NO_FILE,
    lacks_file,
    save_completed,
)
from jobs.catalog.importing.manifest_record import InvalidManifest, ManifestRecord
from jobs.catalog.manifest import read_manifest
from jobs.catalog.shown_versions import matches_checksum
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.orphans import same_location_ids
from jobs.catalog.sweep.pitr_objects import parse_wal_key
from jobs.catalog.sweep.task import request_sweep
from jobs.errors import Conflict
from jobs.kinds import BASE_BACKUP
from jobs.metadata.sql import execute, sanitize_text
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.models.pitr import (
    BaseBackup,
    LargeTransaction,
    PitrServer,
    RecoveryPoint,
    SecondCopy,
    WalFile,
    WalTimeline,
)
from jobs.pitr.base_backup.manifest import BaseManifest, parse_base_manifest
from jobs.pitr.importing.stored_metadata import (
    MAX_HISTORY_BYTES,
    parse_description,
    parse_stored_history,
    parse_transactions,
    parse_wal_manifest,
)
from jobs.pitr.servers import require_superuser
from jobs.pitr.wal import layout
from jobs.pitr.wal.large_transactions import save_transactions
from jobs.pitr.wal.wal_files import DELETE_DELAY, segment_bytes_of
from pgbr.postgres.wal.lsn import segment_name
from pgbr.storage.base import ObjectInfo, Store, StoreError, limit_chunks
from pgbr.storage.object_names import (
    PITR_DIRECTORY,
    backup_file_key,
    is_pitr_key,
    manifest_key,
    normalize_prefix,
    split_pitr_key,
)
from pgbr.storage.s3.past import PastS3Store

IN_PROGRESS = timedelta(minutes=1)  # An enabled server's newer files may be about to get their rows.

SUPERSEDE_SQL = """
UPDATE pitr_wal_files SET delete_after = now() + %(delay)s WHERE id IN (
    SELECT id FROM (
        SELECT id, end_lsn, max(end_lsn) OVER (
            PARTITION BY timeline ORDER BY start_lsn, end_lsn DESC, complete_until DESC NULLS LAST, id DESC
            ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING
        ) AS reached
        FROM pitr_wal_files WHERE server_id = %(server)s AND delete_after IS NULL
    ) AS files WHERE end_lsn <= reached
)
"""


@dataclass
class ServerImport:
    """The records imported for one server. `server` is unsaved if it is new and the import was a dry run."""

    server: PitrServer
    is_new: bool
    base_backups: list[ManifestRecord] = field(default_factory=list)
    wal_files: int = 0


@dataclass
class PitrImport:
    """The servers found in a storage, and the key of each rejected file with the reason as a clause."""

    servers: list[ServerImport] = field(default_factory=list)
    rejected: list[tuple[str, str]] = field(default_factory=list)


def import_servers(
    storage: Storage, *, by: User, dry_run: bool = False, include_deleted: bool = False
) -> PitrImport:
    """Import the servers, base backups and WAL in `storage` that have no row yet. It is safe to repeat.

    The options are those of `import_backups`. Raise `Forbidden`, `StoreError` or `CannotDecrypt`.
    """
    require_superuser(by)
    store, result = store_for(storage), PitrImport()
    if include_deleted:
        store = store.including_hidden()
    prefix = f"{normalize_prefix(storage.prefix)}{PITR_DIRECTORY}/"
    folders: dict[str, dict[str, ObjectInfo]] = defaultdict(dict)
    for info in chain(store.list(prefix), store.list_hidden(prefix) if include_deleted else ()):
        if is_pitr_key(info.key) and sanitize_text(info.key) == info.key:
            folders[split_pitr_key(info.key)[0]][info.key] = info
    for second in SecondCopy.objects.filter(storage__in=same_location_ids(storage)):
        folders.pop(second.folder, None)
    for folder, objects in sorted(folders.items()):
        try:
            found = _find_server(storage, store, folder, by)
        except InvalidManifest as error:
            result.rejected.append((folder, str(error)))
            continue
        _Importer(found, store, objects, result.rejected, dry_run=dry_run).run()
        result.servers.append(found)
        if not dry_run and (found.is_new or found.base_backups or found.wal_files):
            counts: dict[str, Any] = {"backups": len(found.base_backups), "wal_files": found.wal_files}
            record_action(by, "adopt", found.server, storage=storage.name, **counts)
            request_sweep(found.server.storage)
    return result


def _find_server(storage: Storage, store: Store, folder: str, by: User) -> ServerImport:
    """Return the known or a new, unsaved server for a folder. Raise `InvalidManifest`."""
    known = PitrServer.objects.filter(storage__in=same_location_ids(storage), folder=folder).first()
    if known is not None:
        if known.is_being_deleted or known.segment_bytes is None:
            raise InvalidManifest(f"the server {known.name} is being set up or deleted")
        return ServerImport(known, is_new=False)
    # A recovery runs the server's files on a worker, so only superusers may have been able to write them.
    if storage.user is not None and not storage.user.is_superuser:
        raise InvalidManifest("point-in-time recovery needs an instance-wide storage or a pgbr superuser's")
    description = _read(store, folder + "server")
    if description is None:
        raise InvalidManifest("its server.json is missing or invalid")
    server = PitrServer(
        user=by, storage=storage, folder=folder, enabled=False, **parse_description(description)
    )
    same = PitrServer.objects.filter(slot_name=server.slot_name, system_identifier=server.system_identifier)
    if other := same.exclude(folder=folder).first():
        raise InvalidManifest(
            f"it is another copy of the server {other.name}; to use it instead, declare the storage "
            f"{other.storage.name!r} lost and delete that storage"
        )
    server.name = _free_name(server.name)
    return ServerImport(server, is_new=True)


def _free_name(name: str) -> str:
    taken = set(PitrServer.objects.values_list("name", flat=True))
    numbered = (f"{name[:80]}-imported-{number}" for number in range(2, len(taken) + 2))
    return next(each for each in (name, f"{name[:80]}-imported", *numbered) if each not in taken)


def _read(store: Store, key: str) -> dict[str, Any] | None:
    """Return the JSON object at `key` plus ".json", or None. Raise `InvalidManifest` if it is unreadable."""
    try:
        return read_manifest(store, key)
    except StoreError as error:
        if error.transient:
            raise
        raise InvalidManifest(f"its manifest cannot be read: {error}") from error


class _Importer:
    """The import of one folder. Base backups come last, so that no window opens on a part of the WAL."""

    def __init__(
        self,
        found: ServerImport,
        store: Store,
        objects: Mapping[str, ObjectInfo],
        rejected: list[tuple[str, str]],
        *,
        dry_run: bool,
    ) -> None:
        self._found = found
        self._server = found.server
        self._store = store
        self._objects = objects
        self._rejected = rejected
        self._dry_run = dry_run

    def run(self) -> None:
        if self._found.is_new and not self._dry_run:
            self._save_server()
        self._import_histories()
        self._import_wal()
        self._import_base_backups()

    @transaction.atomic
    def _save_server(self) -> None:
        server = self._server
        Storage.objects.select_for_update(no_key=True).filter(pk=server.storage_id).exists()
        if PitrServer.objects.filter(storage=server.storage, folder=server.folder).exists():
            raise Conflict(f"Another import of {server.storage.name!r} is running. Try again when it ends.")
        server.save()

    def _new_keys(self, subfolder: str, known: set[str]) -> list[str]:
        """Return the keys of the unknown files, including those of which only a manifest is listed."""
        start = self._server.folder + subfolder
        latest = timezone.now() - IN_PROGRESS
        found = set()
        for key, info in self._objects.items():
            if not key.startswith(start) or key.endswith((".history", ".reserved.json")):
                continue
            file = backup_file_key(key)
            if not self._server.enabled or self._objects.get(file, info).modified < latest:
                found.add(file)
        return sorted(found - known)

    def _import_histories(self) -> None:
        known = set(WalTimeline.objects.filter(server_id=self._server.pk).values_list("timeline", flat=True))
        for key in (key for key in self._objects if key.endswith(".history")):
            try:
                content = b"".join(limit_chunks(MAX_HISTORY_BYTES, self._store.read(key)))
                timeline, history = parse_stored_history(key.rsplit("/", 1)[-1], content)
            except (InvalidManifest, StoreError) as error:
                if isinstance(error, StoreError) and error.transient:
                    raise
                self._rejected.append((key, str(error).removesuffix(".")))
                continue
            if timeline not in known and not self._dry_run:
                WalTimeline.objects.get_or_create(
                    server=self._server, timeline=timeline, defaults={"history": history}
                )

    def _import_wal(self) -> None:
        rows = WalFile.objects.filter(server_id=self._server.pk)
        keys = self._new_keys(layout.WAL, set(rows.values_list("storage_key", flat=True)))
        # In a writable storage, a piece needs its row so that pgbr can delete it.
        if isinstance(self._store, PastS3Store):
            keys = self._without_replaced_pieces(keys)
        for batch in self._parse_all(keys, self._parse_wal_manifest):
            self._found.wal_files += len(batch)
            if not self._dry_run:
                with transaction.atomic():
                    WalFile.objects.bulk_create([file for file, _, _ in batch], ignore_conflicts=True)
                    points = [point for _, points, _ in batch for point in points]
                    RecoveryPoint.objects.bulk_create(points, BATCH_SIZE, ignore_conflicts=True)
                    save_transactions(self._server, [row for _, _, rows in batch for row in rows])
        if self._found.wal_files and not self._dry_run:
            execute(SUPERSEDE_SQL, {"server": self._server.pk, "delay": DELETE_DELAY})

    def _without_replaced_pieces(self, keys: list[str]) -> list[str]:
        """Leave out the pieces of each segment whose whole file passes its checksum.

        A locked bucket keeps every piece for its lock period, which can make hundreds of thousands. A whole
        file that fails is left out instead, because it would supersede the pieces.
        """
        segments = {parse_wal_key(self._server, key).segment for key in keys}
        pieces, candidates = defaultdict(list), {}
        for key in self._objects:  # An earlier import may have recorded the pieces, or the whole file.
            name = parse_wal_key(self._server, key)
            if name.is_piece:
                pieces[name.segment].append(key)
            elif name.is_whole and name.segment in segments:
                candidates[key] = name.segment
        whole = [key for key, segment in candidates.items() if segment in pieces]
        left_out = set(whole)
        for key, segment in chain.from_iterable(self._parse_all(whole, self._verify_segment)):
            left_out.remove(key)
            left_out.update(pieces[segment])
        return [key for key in keys if key not in left_out]

    def _verify_segment(self, content: Mapping[str, Any], key: str, size: int) -> tuple[str, str]:
        """Read a whole segment's file, and return its key and the segment's name. Raise `InvalidManifest`."""
        file, _ = parse_wal_manifest(self._server, content, key, size)
        segment_bytes = segment_bytes_of(self._server)
        segment = segment_name(file.timeline, file.start_lsn, segment_bytes)
        is_whole = file.end_lsn - file.start_lsn == segment_bytes
        if not is_whole or segment != parse_wal_key(self._server, key).segment:
            raise InvalidManifest("its manifest describes a different file")
        try:
            is_intact = matches_checksum(self._store, key, size, file.sha256)
        except StoreError as error:
            if error.transient:
                raise
            raise InvalidManifest(f"it cannot be read: {error}") from error
        if not is_intact:
            raise InvalidManifest("its checksum differs from the manifest's, so it may have been overwritten")
        return key, segment

    def _parse_wal_manifest(
        self, content: Mapping[str, Any], key: str, size: int
    ) -> tuple[WalFile, list[RecoveryPoint], list[LargeTransaction]]:
        file, points = parse_wal_manifest(self._server, content, key, size)
        return file, points, parse_transactions(self._server, content)

    def _import_base_backups(self) -> None:
        copies = BackupCopy.objects.filter(
            storage__in=same_location_ids(self._server.storage), storage_key__startswith=self._server.folder
        )
        keys = self._new_keys(layout.BASE, set(copies.values_list("storage_key", flat=True)))
        for manifest in chain.from_iterable(self._parse_all(keys, self._parse_base_manifest)):
            record = replace(manifest.record, hidden=self._objects[manifest.record.key].hidden)
            with transaction.atomic():
                row = BackupJob.with_expired.select_for_update().filter(id=record.job_id).first()
                if row is not None and not _lacks_base_backup(row, record):
                    self._rejected.append((record.key, f"backup {row.pk} is already recorded"))
                    continue
                if not self._dry_run:
                    self._save_base_backup(row, record, manifest)
            self._found.base_backups.append(record)

    def _parse_base_manifest(self, content: Mapping[str, Any], key: str, size: int) -> BaseManifest:
        manifest = parse_base_manifest(content, key, size)
        if manifest.system_identifier != self._server.system_identifier:
            raise InvalidManifest("it is a base backup of another server")
        if not _is_storable(content):
            raise InvalidManifest("its manifest is invalid")
        return manifest

    def _save_base_backup(
        self, row: BackupJob | None, record: ManifestRecord, manifest: BaseManifest
    ) -> None:
        server = self._server
        row = row or BackupJob(
            kind=BASE_BACKUP,
            id=record.job_id,
            user=server.user,
            created_at=record.started_at,
            database_name=server.name,
            flags=record.flags,
        )
        row.user, row.database_name = server.user, server.name  # An expired run may predate the server.
        save_completed(server.storage, row, record)
        BaseBackup.objects.create(server=server, backup=row, **vars(manifest.position))

    def _parse_all[Parsed](
        self, keys: list[str], parse: Callable[[Mapping[str, Any], str, int], Parsed]
    ) -> Iterator[list[Parsed]]:
        """Yield the parsed manifests of `keys` in batches, and record the files that are rejected."""

        def read(key: str) -> Parsed | InvalidManifest:
            try:
                if key not in self._objects:
                    return InvalidManifest(NO_FILE)
                if manifest_key(key) not in self._objects:
                    return InvalidManifest("it has no manifest")
                if (content := _read(self._store, key)) is None:
                    return InvalidManifest("its manifest is invalid")
                return parse(content, key, self._objects[key].size)
            except InvalidManifest as error:
                return error

        remaining = iter(keys)
        with ThreadPoolExecutor(MAX_CONCURRENT_READS, thread_name_prefix="manifests") as pool:
            while page := list(islice(remaining, BATCH_SIZE)):
                results = list(zip(page, pool.map(read, page), strict=True))
                self._rejected += [
                    (key, str(each)) for key, each in results if isinstance(each, InvalidManifest)
                ]
                yield [each for _, each in results if not isinstance(each, InvalidManifest)]


def _lacks_base_backup(row: BackupJob, record: ManifestRecord) -> bool:
    """Return whether a known job has no file, also because its storage was lost and deleted."""
    is_forgotten = not (row.trashed_at or row.copies.exists() or hasattr(row, "base"))
    return row.is_base_backup and (lacks_file(row, record) or (is_forgotten and row.sha256 == record.sha256))


def _is_storable(content: Mapping[str, Any]) -> bool:
    """Return whether a jsonb column accepts the manifest, which rules out NaN, NUL and lone surrogates."""
    try:
        return b"\\u0000" not in json.dumps(content, allow_nan=False, ensure_ascii=False).encode()
    except ValueError, RecursionError:
        return False
