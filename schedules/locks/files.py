"""The files that pgbr keeps in a storage, how long their locks are wanted, and how to recognize them."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any
from uuid import UUID

from django.db.models import F, Q

from jobs.catalog.deletion import retention_time
from jobs.catalog.lost_wal import MISSING
from jobs.catalog.open_alerts import open_alarms
from jobs.models import BackupCopy, BackupJob, PitrServer, Storage, WalFile
from jobs.models.history import Status
from jobs.models.pitr import SecondCopy
from jobs.models.storage import CopyState
from jobs.pitr.wal.layout import server_key
from jobs.pitr.wal.wal_files import server_metadata
from jobs.pitr.wal.wal_manifest import build_description, build_wal_manifest
from pgbr.storage.base import FOREVER
from pgbr.storage.object_names import globals_key, manifest_key
from schedules.cron.fields import CronError
from schedules.models import Schedule
from schedules.prune.policies import StoragePolicies
from schedules.prune.preview import decide_for_storage

# The entries of these documents that never change after they are written.
SERVER_ENTRIES = ("system_identifier", "major", "segment_bytes")
WAL_ENTRIES = ("system_identifier", "segment_bytes", "timeline", "start_lsn", "end_lsn", "records_end_lsn")


@dataclass(frozen=True, slots=True)
class KeptFile:
    """A file in a storage. It is recognized by `sha256`, or by the JSON entries that `entries` returns.

    `expiry` limits its lock. It is `FOREVER` if none is known, and None if the file has expired or is in the
    trash. `is_damaged` means that the newest version is known to be missing or corrupt. The version that pgbr
    wrote may still be intact behind it.
    """

    key: str
    expiry: datetime | None = FOREVER
    is_damaged: bool = False
    size: int | None = None
    sha256: str | None = None
    entries: Callable[[], dict[str, Any]] | None = None


def kept_files(storage: Storage, horizon: datetime) -> list[KeptFile]:
    """Return a storage's files, except uploads and superseded WAL. Expiries after `horizon` may be absent."""
    found = list(_backup_files(storage, horizon))
    servers = PitrServer.objects.exclude(keep_days=0).exclude(system_identifier="")
    for server in servers.filter(storage=storage):
        found += _server_files(server, None)
    for second in SecondCopy.objects.filter(
        storage=storage, server__in=servers.filter(second_storage=storage)
    ):
        if second.described:
            found += _server_files(second.server, second)
    return found


def _backup_files(storage: Storage, horizon: datetime) -> Iterator[KeptFile]:
    was_complete = Q(state=CopyState.FAILED, completed_at__isnull=False, cleared_at=None)
    copies = BackupCopy.objects.filter(
        Q(state=CopyState.GOOD) | was_complete, storage=storage, backup__status=Status.COMPLETED
    )
    rows = copies.annotate(
        taken_at=retention_time("backup__"),
        is_alarmed=open_alarms("backup__"),
        globals_sha256=F("backup__manifest__globals_sha256"),
    )
    rows = rows.select_related("backup", "backup__base__server").defer("backup__log", "backup__manifest")
    expired, ages = _schedule_expiries(storage, horizon)
    for copy in rows:
        expiry = None
        if copy.backup_id not in expired and _is_kept(copy):
            expiry = FOREVER
            if copy.backup_id in ages:
                expiry = copy.taken_at + ages[copy.backup_id]
            if copy.backup.expires_at and not (copy.backup.pinned or copy.is_alarmed):
                expiry = min(expiry, copy.backup.expires_at)
        file = KeptFile(copy.storage_key, expiry, copy.state != CopyState.GOOD)
        yield replace(file, size=copy.size, sha256=copy.sha256)
        yield replace(file, key=manifest_key(file.key), entries=partial(_backup_manifest, copy.backup_id))
        if copy.has_globals:
            yield replace(file, key=globals_key(file.key), sha256=copy.globals_sha256)


def _is_kept(copy: BackupCopy) -> bool:
    """Return whether nothing but a schedule's policy or an expiry date could have ended the copy."""
    if copy.backup.trashed_at or copy.delete_after:
        return False
    base = getattr(copy.backup, "base", None)
    if base is None:
        return True
    server = base.server
    return not server.is_being_deleted and copy.storage_id in (server.storage_id, server.second_storage_id)


def _schedule_expiries(storage: Storage, horizon: datetime) -> tuple[set[UUID], dict[UUID, timedelta]]:
    """Return the backups that have expired in a storage, and the age at which others will before `horizon`.

    Only "keep within N days" gives a date. The other rules count backups that have yet to succeed.
    """
    expired: set[UUID] = set()
    ages: dict[UUID, timedelta] = {}
    used = BackupCopy.objects.filter(storage=storage).values("backup__schedule_id")
    for schedule in Schedule.objects.filter(id__in=used):
        try:
            policies = StoragePolicies.of(schedule)
        except CronError:  # Retention deletes nothing of this schedule either.
            continue
        expired.update(decide_for_storage(schedule.id, storage.id, policies).delete)
        if days := policies.for_storage(storage.id).keep_days:
            later = decide_for_storage(schedule.id, storage.id, policies, at=horizon)
            ages |= dict.fromkeys(later.delete, timedelta(days=days))
    return expired, ages


def _backup_manifest(backup_id: UUID) -> dict[str, Any]:
    return BackupJob.objects.filter(id=backup_id).values_list("manifest", flat=True).first() or {}


def _server_files(server: PitrServer, second: SecondCopy | None) -> Iterator[KeptFile]:
    """Yield the metadata and the WAL in a server's own directory, or in its `second` one."""
    folder = second.folder if second else server.folder
    for key, content in server_metadata(server, folder).items():
        if key == server_key(folder):
            yield KeptFile(key, entries=partial(_description, server))
        else:
            yield KeptFile(key, size=len(content), sha256=hashlib.sha256(content).hexdigest())
    files = WalFile.objects.filter(Q(delete_after=None) | Q(delete_after=MISSING), server=server)
    if second:
        files = files.filter(copies__second=second, copies__is_stored=True)
    for pk, key, size, sha256, lost in files.values_list(
        "pk", "storage_key", "size", "sha256", "delete_after"
    ):
        file = KeptFile(second.key_for(key) if second else key, is_damaged=bool(lost))
        yield replace(file, size=size, sha256=sha256)
        yield replace(file, key=manifest_key(file.key), entries=partial(_wal_manifest, server, pk))


def _description(server: PitrServer) -> dict[str, Any]:
    content = build_description(server)
    return {name: content[name] for name in SERVER_ENTRIES}


def _wal_manifest(server: PitrServer, file_id: int) -> dict[str, Any]:
    file = WalFile.objects.filter(pk=file_id).first()
    if file is None:
        return {}
    content = build_wal_manifest(server, file, ())
    return {name: content[name] for name in WAL_ENTRIES} | {"artifact": {"sha256": file.sha256}}
