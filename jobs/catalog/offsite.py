"""Detection of backups that have no off-site copy."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_address
from urllib.parse import urlsplit
from uuid import UUID

from jobs.access.secrets import decrypt
from jobs.catalog.usable_copies import uncounted_storages
from jobs.connections import metadata_database
from jobs.connections.conninfo import without_marker
from jobs.models import BackupCopy, Database, Storage
from jobs.models.storage import CopyState
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.util.ssh.address import parse_address
from pgbr.util.ssh.errors import InvalidSshSetting

PGBR_HOST, DATABASE_HOST = "the pgbr host", "the database host"
SCHEDULED_ADVICE = "Add a remote storage to the schedule."
MANUAL_ADVICE = "Add a remote storage to the database or its schedule."


@dataclass(frozen=True)
class BackupStorages:
    """The storages that hold a valid copy of a backup (`good`) or are due to get one (`pending`)."""

    database_id: UUID | None
    schedule_id: UUID | None
    good: list[Storage]
    pending: list[Storage]


def backups_without_offsite_copy(backup_ids: Sequence[UUID], subject: str = "this backup") -> dict[UUID, str]:
    """Return a warning message, by backup id, for each backup that has no off-site copy.

    `subject` is what the message calls the backup.
    """
    return {
        pk: f"No off-site copy: {subject} is stored {place} {advice}"
        for pk, (place, advice) in offsite_gaps(backup_ids).items()
    }


def offsite_gaps(backup_ids: Sequence[UUID]) -> dict[UUID, tuple[str, str]]:
    """Return where each backup without an off-site copy is stored ("only on ..."), and what to do about it.

    A copy is not off-site if it is in a local directory, or in an object store on the host of pgbr or of the
    backed-up database. A mounted directory counts as local, because nothing shows which host serves it. This
    takes three queries, regardless of the number of backups.
    """
    by_backup = _storages_by_backup(backup_ids)
    remote = (entry for entry in by_backup.values() if _needs_database_host(entry.good + entry.pending))
    database_ids = {entry.database_id for entry in remote if entry.database_id is not None}
    databases = Database.objects.filter(id__in=database_ids).values_list("id", "sealed_url", "ssh")
    hosts = {pk: _database_hosts(sealed_url, ssh) for pk, sealed_url, ssh in databases}
    notices = {}
    for backup_id, entry in by_backup.items():
        database_hosts = hosts.get(entry.database_id, frozenset()) if entry.database_id else frozenset[str]()
        notice = _notice(entry.good, database_hosts) if entry.good else None
        if notice:
            notices[backup_id] = (notice, _advice(entry, database_hosts))
    return notices


def _storages_by_backup(backup_ids: Sequence[UUID]) -> dict[UUID, BackupStorages]:
    states = (CopyState.GOOD, CopyState.WRITING, CopyState.FAILED)
    copies = BackupCopy.objects.filter(backup__in=backup_ids, state__in=states, cleared_at=None)
    copies = copies.exclude(storage__in=uncounted_storages())
    columns = ("backup_id", "backup__database_id", "backup__schedule_id", "storage_id", "state")
    rows = list(copies.order_by("created_at").values_list(*columns))
    storages = Storage.objects.in_bulk({storage_id for _, _, _, storage_id, _ in rows})
    by_backup: dict[UUID, BackupStorages] = {}
    for backup_id, database_id, schedule_id, storage_id, state in rows:
        entry = by_backup.setdefault(backup_id, BackupStorages(database_id, schedule_id, [], []))
        if state == CopyState.GOOD:
            entry.good.append(storages[storage_id])
        else:
            entry.pending.append(storages[storage_id])
    return by_backup


def _needs_database_host(storages: list[Storage]) -> bool:
    """Return whether the database's host is needed to tell if one of the storages is off-site."""
    hosts = (_endpoint_host(storage) for storage in storages if not storage.is_local)
    return any(host and not _is_local_host(host) for host in hosts)


def _notice(storages: list[Storage], hosts: frozenset[str]) -> str | None:
    places = [_onsite_host(storage, hosts) for storage in storages]
    if None in places:
        return None
    names = sorted({repr(storage.name) for storage in storages})
    machines = sorted({str(host) for host in places})
    return f"only on {' and '.join(machines)} (in {' and '.join(names)}).{_endpoint_note(storages)}"


def _endpoint_note(storages: list[Storage]) -> str:
    """Return a sentence, after a space, on the remote storages among these on-site ones, or ""."""
    endpoints = sorted({_endpoint_host(storage) for storage in storages if not storage.is_local})
    if not endpoints:
        return ""
    has_sftp = any(storage.ssh for storage in storages)
    what = "A storage" if has_sftp else "A bucket"
    return f" {what} at {' or '.join(endpoints)} does not count as off-site."


def _advice(entry: BackupStorages, hosts: frozenset[str]) -> str:
    offsite = sorted({repr(each.name) for each in entry.pending if _onsite_host(each, hosts) is None})
    if offsite:
        return f"The copy to {' and '.join(offsite)} has not been made yet."
    return SCHEDULED_ADVICE if entry.schedule_id else MANUAL_ADVICE


def _onsite_host(storage: Storage, hosts: frozenset[str]) -> str | None:
    """Return which machine a storage is on, pgbr's or the database's, or None if it is off-site."""
    if storage.is_local:
        return PGBR_HOST
    host = _endpoint_host(storage)
    if _is_local_host(host):
        return PGBR_HOST
    return DATABASE_HOST if host in hosts else None


def _endpoint_host(storage: Storage) -> str:
    url = f"//{storage.ssh}" if storage.ssh else storage.endpoint
    return (urlsplit(url).hostname or "").lower()


@lru_cache(maxsize=1000)
def _is_local_host(host: str) -> bool:
    if host in ("localhost", socket.gethostname().lower()):
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def _database_hosts(sealed_url: str, ssh: str) -> frozenset[str]:
    """Return the host names and addresses in an encrypted URL, or none if it is unreadable.

    Behind a tunnel, localhost is the SSH server.
    """
    try:
        hosts = _decrypt_hosts(sealed_url)
        return frozenset(parse_address(ssh).host if ssh and _is_local_host(host) else host for host in hosts)
    except CannotDecrypt, PgToolsError, InvalidSshSetting:
        return frozenset()


@lru_cache(maxsize=10_000)
def _decrypt_hosts(sealed_url: str) -> frozenset[str]:
    """Decrypt a database URL and return its hosts.

    The result is cached, because decrypting hundreds of URLs takes longer than the rest of the check.
    """
    url = without_marker(decrypt(sealed_url, "The URL"))
    if url == metadata_database.PLACEHOLDER_URL:
        conninfo = metadata_database.own_conninfo(trusted=True)
    else:
        conninfo = Conninfo.parse(url, trusted=True)
    names = f"{conninfo.host},{conninfo.options.get('hostaddr', '')}".split(",")
    return frozenset(name.strip().lower() for name in names if name.strip())


def is_offsite(storage: Storage, database: Database | None) -> bool:
    """Return whether a storage is on neither the pgbr host nor the host of the backed-up database."""
    hosts = frozenset[str]()
    if database is not None and _needs_database_host([storage]):
        hosts = _database_hosts(database.sealed_url, database.ssh)
    return _onsite_host(storage, hosts) is None


def is_remote(storage: Storage) -> bool:
    """Return whether a storage is on a different host from pgbr."""
    return _onsite_host(storage, frozenset()) is None
