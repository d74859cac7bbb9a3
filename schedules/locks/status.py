"""Whether each database has a restorable copy that is locked against deletion. This uses no network.

A copy is locked only until the earliest end among the files that a restore from the bucket alone needs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache
from uuid import UUID

from django.db.models import Exists, OuterRef, QuerySet, Subquery
from django.utils import timezone

from jobs.catalog.usable_copies import storage_counts, surviving_copies
from jobs.models import BackupCopy, BackupJob, BaseBackup, Database, PitrServer, Storage, StoredVersion
from jobs.models.history import DrillOutcome, Status
from jobs.models.pitr import SecondCopy
from jobs.models.scope_queries import is_full
from jobs.models.storage import StorageKind
from jobs.pitr.drill_state import newest_chain
from jobs.pitr.servers import server_of
from jobs.pitr.wal.wal_files import live_files, segment_bytes_of, server_metadata
from jobs.pitr.windows import chains_of
from pgbr.postgres.wal.lsn import segment_start
from pgbr.storage.object_names import globals_key, manifest_key
from pgbr.storage.s3.retention import COMPLIANCE, GOVERNANCE

UNLOCKED, UNKNOWN = "unlocked", "unknown"
STATES = (UNLOCKED, UNKNOWN, GOVERNANCE, COMPLIANCE)  # weakest first
GOVERNANCE_NOTE = "A privileged key can bypass a lock in governance mode."
VERSIONS_SQL = "SELECT * FROM stored_versions WHERE key = ANY(%s)"

Versions = Mapping[tuple[UUID, str], StoredVersion]


@dataclass(frozen=True)
class Lock:
    """The lock on one copy. Only a locked one has `until`, a `storage` name and the time of its backup."""

    state: str
    until: datetime | None = None
    storage: str = ""
    backup_at: datetime | None = None


@dataclass(frozen=True)
class DatabaseLocks:
    """The locks of a database's newest locked full dump, and of its point-in-time recovery if it has one."""

    dump: Lock
    pitr: Lock | None = None

    @property
    def sources(self) -> dict[str, Lock]:
        return {"dump": self.dump, "pitr": self.pitr} if self.pitr else {"dump": self.dump}

    @property
    def states(self) -> set[str]:
        return {lock.state for lock in self.sources.values()}


def database_locks(databases: Collection[Database], *, with_pitr: bool) -> dict[UUID, DatabaseLocks]:
    """Return the locks of each database. Only superusers may see those of point-in-time recovery."""
    dumps = _dump_locks([database.pk for database in databases])
    servers = list(PitrServer.objects.filter(enabled=True)) if with_pitr else []
    lock_of_server = cache(_server_lock)
    found = {}
    for database in databases:
        server = server_of(database, servers)
        pitr = lock_of_server(server) if server else None
        found[database.pk] = DatabaseLocks(_best(dumps[database.pk]), pitr)
    return found


def _may_lock(storage: Storage) -> bool:
    return storage.kind in (StorageKind.S3, StorageKind.AZURE) and storage.has_object_lock is not False


def _dump_locks(ids: list[UUID]) -> dict[UUID, list[Lock]]:
    """Return the locks of the copies that decide each database's state. It can have thousands of others."""
    backups = BackupJob.objects.filter(is_full(), status=Status.COMPLETED, trashed_at=None)
    backups = backups.exclude(proof=DrillOutcome.FAILED)
    copies = surviving_copies().filter(storage__kind__in=(StorageKind.S3, StorageKind.AZURE))
    copies = copies.exclude(storage__has_object_lock=False)
    version = StoredVersion.objects.filter(storage=OuterRef("storage"), key=OuterRef("storage_key"))
    found: dict[UUID, list[Lock]] = {pk: [] for pk in ids}
    _add_locks(found, _of_newest_backups(ids, backups, copies))
    without_lock = _databases_in_state(found, UNLOCKED, UNKNOWN)
    if without_lock:
        locked = copies.filter(Exists(version.filter(locked_until__gt=timezone.now())))
        _add_locks(found, locked.filter(backup__in=backups.filter(database__in=without_lock)))
    without_doubt = _databases_in_state(found, UNLOCKED)
    if without_doubt:
        unread = copies.filter(~Exists(version.exclude(checked_at=None)))
        _add_locks(found, _of_newest_backups(without_doubt, backups, unread))
    return found


def _databases_in_state(found: Mapping[UUID, list[Lock]], *states: str) -> list[UUID]:
    """Return the databases that have a copy, and whose best lock has one of these states."""
    return [pk for pk, locks in found.items() if locks and _best(locks).state in states]


def _of_newest_backups(
    ids: list[UUID], backups: QuerySet[BackupJob], copies: QuerySet[BackupCopy]
) -> QuerySet[BackupCopy]:
    """Limit `copies` to those of each database's newest backup that has one of them."""
    own = backups.filter(Exists(copies.filter(backup=OuterRef("pk"))), database=OuterRef("pk"))
    newest = Subquery(own.order_by("-completed_at").values("pk")[:1])
    return copies.filter(backup__in=list(Database.objects.filter(pk__in=ids).values_list(newest, flat=True)))


def _add_locks(found: Mapping[UUID, list[Lock]], copies: QuerySet[BackupCopy]) -> None:
    """Append the lock of each copy to its database's list."""
    columns = ("backup__database_id", "backup__completed_at", "storage_id", "storage_key", "has_globals")
    rows = list(copies.values_list(*columns))
    storages = Storage.objects.in_bulk({storage_id for _, _, storage_id, _, _ in rows})
    keys: list[str] = []
    for _, _, _, key, has_globals in rows:
        keys += _dump_keys(key, has_globals=has_globals)
    versions = _versions(keys)
    for database_id, at, storage_id, key, has_globals in rows:
        needed = _dump_keys(key, has_globals=has_globals)
        found[database_id].append(_lock_of(storages[storage_id], needed, versions, at))


def _dump_keys(key: str, *, has_globals: bool) -> list[str]:
    return [key, manifest_key(key), globals_key(key)] if has_globals else [key, manifest_key(key)]


def _server_lock(server: PitrServer) -> Lock:
    """Return the best lock on a recovery to the newest time, from either of the server's storages."""
    seconds = SecondCopy.objects.filter(server=server, storage=server.second_storage_id or server.storage_id)
    return _best(_recovery_lock(server, second) for second in (None, *seconds))


def _recovery_lock(server: PitrServer, second: SecondCopy | None) -> Lock:
    place = second or server
    if not (_may_lock(place.storage) and storage_counts(place.storage)):
        return Lock(UNLOCKED)
    chain = newest_chain(chains_of(server, second))
    if chain is None or chain.window is None:
        return Lock(UNLOCKED)
    base = [base for base in chain.bases if base.consistent_at <= chain.window.end][-1]
    stored = surviving_copies().filter(storage=place.storage, storage_key__startswith=place.folder)
    lineage = _lineage(server, base)
    keys = list(stored.filter(backup_id__in=lineage).values_list("storage_key", flat=True))
    if len(keys) < len(lineage):  # One of them is only in the other storage.
        return Lock(UNLOCKED)
    wal = second.files.filter(is_stored=True, file__in=live_files(server)) if second else live_files(server)
    keys += wal.filter(
        timeline__in=[*dict(chain.ancestors), chain.run.timeline],
        end_lsn__gt=segment_start(base.start_lsn, segment_bytes_of(server)),
    ).values_list("storage_key", flat=True)
    needed = [*keys, *map(manifest_key, keys), *server_metadata(server, place.folder)]
    return _lock_of(place.storage, needed, _versions(needed), base.consistent_at)


def _lineage(server: PitrServer, base: BaseBackup) -> list[UUID]:
    """Return the ids of a base backup and of those that it builds on."""
    parents = dict(BaseBackup.objects.filter(server=server).values_list("backup_id", "parent_id"))
    found = [base.backup_id]
    while parent := parents.pop(found[-1], None):
        found.append(parent)
    return found


def _versions(keys: list[str]) -> Versions:
    rows = StoredVersion.objects.raw(VERSIONS_SQL, [keys]) if keys else ()
    return {(row.storage_id, row.key): row for row in rows}


def _lock_of(storage: Storage, keys: Sequence[str], versions: Versions, backup_at: datetime | None) -> Lock:
    """Return the weakest state and the earliest end among the files."""
    now, states, ends = timezone.now(), set[str](), list[datetime]()
    for key in keys:
        row = versions.get((storage.pk, key))
        if row is None or not row.is_known(now):
            states.add(UNKNOWN)
        elif row.locked_until is None or row.locked_until <= now:
            states.add(UNLOCKED)
        else:
            states.add(row.mode)
            ends.append(row.locked_until)
    lock = Lock(min(states, key=STATES.index))
    if lock.state in (UNLOCKED, UNKNOWN):
        return lock
    return replace(lock, until=min(ends), storage=storage.name, backup_at=backup_at)


def _best(locks: Iterable[Lock]) -> Lock:
    """Return the strongest lock on the newest locked backup. Without one, any doubt makes it unknown."""
    found = list(locks)
    locked = [lock for lock in found if lock.until]
    if locked:
        return max(locked, key=lambda lock: (lock.backup_at, STATES.index(lock.state), lock.until))
    return Lock(UNKNOWN if Lock(UNKNOWN) in found else UNLOCKED)
