"""Disabling point-in-time recovery, dropping its slot, and deleting what it stored.

Each is recorded in the server's row first and attempted at once. Upkeep repeats whatever failed.
"""

from __future__ import annotations

import logging
import shlex
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q, QuerySet
from django.db.models.functions import Coalesce, Now

from jobs.access.audit import object_type_of, record_action, record_event
from jobs.catalog import deletion
from jobs.catalog.storages import is_reachable_here, store_for
from jobs.connections.conninfo import usable_conninfo
from jobs.errors import Conflict
from jobs.metadata.lease import Lease
from jobs.metadata.sql import delete_in_batches, sanitize_text
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.base import Queue
from jobs.models.pitr import BaseBackup, LargeTransaction, PitrServer, RecoveryPoint, WalFile, WalTimeline
from jobs.pitr import moved_databases
from jobs.pitr.base_backup.suspect_jobs import save_assessments
from jobs.pitr.copies import second_copy
from jobs.pitr.drill_state import automatic_drills, cancel_automatic_drills
from jobs.pitr.recovery.latest import store_held_wal
from jobs.pitr.servers import (
    addresses_in,
    databases_on,
    known_addresses,
    lock_server,
    require_superuser,
    unfinished_jobs,
)
from jobs.pitr.setup.other_hosts import OTHER_CLUSTER, WAS_STREAMED, slot_address
from jobs.pitr.source import slot
from jobs.pitr.source.source_facts import SourceFacts, read_facts
from jobs.pitr.wal import layout
from jobs.queue.cancel import cancel
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.introspect.server import system_identifier
from pgbr.storage.base import Store, StoreError
from pgbr.storage.object_names import is_pitr_key, manifest_key

LEASE = Lease("leased_until", timedelta(minutes=5))  # It is also the pause between attempts.
REQUEST_SECONDS, ROUND_SECONDS = 10.0, 120.0  # The time spent deleting objects.
MAX_CONNECTIONS = 3  # tried for dropping a slot
BATCH_SIZE = 100

log = logging.getLogger(__name__)


def disable(server: PitrServer, *, by: User, slot_dropped: bool = False) -> str:
    """Stop streaming and drop the slot. Return the SQL that the user must still run to drop it, or "".

    Stored data stays recoverable. For a disabled server, this tries again to drop the slot, unless
    `slot_dropped` says that the user has done so. Raise `Forbidden` or `NotFound`.
    """
    require_superuser(by)
    store_held_wal(server)
    with transaction.atomic():
        row = lock_server(server)
        mark_disabled(row, by)
    if row.slot_exists and not drop_slot(row, connections_to(row)) and slot_dropped:
        hosts = dict.fromkeys(row.other_hosts, "")
        PitrServer.objects.filter(pk=row.pk, enabled=False).update(slot_exists=False, other_hosts=hosts)
    server.refresh_from_db()
    return slot.drop_sql(server.slot_name) if server.slot_exists else ""


def mark_disabled(server: PitrServer, by: User | None, reason: str = "") -> None:
    """Disable a locked server and cancel its base backups and automatic drills, without using the network."""
    if not server.enabled:
        return
    moved_databases.forget_arrivals(server)
    cleared = ("claim_id", "leased_until", "error_since", "lag_bytes", "retained_bytes")
    columns = dict.fromkeys([*cleared, "next_base_backup_at", "next_incremental_at", "next_drill_at"])
    if server.source_host:
        columns |= {"source_host": "", "other_hosts": server.other_hosts | {server.source_host: WAS_STREAMED}}
    PitrServer.objects.filter(pk=server.pk).update(**columns, enabled=False, worker="", error="")
    server.refresh_from_db()
    for job_id in unfinished_jobs(server).filter(queue=Queue.BACKUP).values_list("id", flat=True):
        cancel(job_id, "Point-in-time recovery was disabled.")
    cancel_automatic_drills(server, "Point-in-time recovery was disabled.")
    subject = (object_type_of(server), server.name)
    detail: dict[str, Any] = {"reason": reason} if reason else {}
    record_event("disable", *subject, by=by, object_id=str(server.pk), owner_id=server.user_id, **detail)


def trusted_databases(server: PitrServer, owner_id: int | None) -> list[Database]:
    """Return the databases on a server whose credentials PITR may use: a superuser's, or this owner's."""
    return [each for each in databases_on(server) if each.user.is_superuser or each.user_id == owner_id]


def connections_to(server: PitrServer) -> Iterator[Conninfo]:
    """Yield the usable connection settings for a server, starting with its own."""
    owner_id = server.database.user_id if server.database else None
    for database in sorted(trusted_databases(server, owner_id), key=lambda db: db.pk != server.database_id):
        if conninfo := usable_conninfo(database):
            yield conninfo


def drop_slot(server: PitrServer, connections: Iterable[Conninfo]) -> bool:
    """Try to drop a disabled server's slot, and return whether it is known to be gone.

    The connections are alternative ways to the server, but each host of a URL with several can have the slot.
    Their results are saved in `server.other_hosts`.
    """
    disabled = PitrServer.objects.filter(pk=server.pk, enabled=False)
    tried: dict[str, str] = {}
    for _, conninfo in zip(range(MAX_CONNECTIONS), connections, strict=False):
        hosts = conninfo.split_hosts()
        for label, host in hosts.items():
            if tried.get(label) != "":
                tried[label] = _drop_on_host(server, host)
            if len(hosts) > 1 or label in server.other_hosts:
                server.other_hosts[label] = tried[label]
        if "" in tried.values() and not any(server.other_hosts.values()):
            disabled.update(slot_exists=False, other_hosts=server.other_hosts)
            return True
        disabled.update(other_hosts=server.other_hosts)
    return False


def _drop_on_host(server: PitrServer, host: Conninfo) -> str:
    """Drop a disabled server's slot on one host. Return why it may still exist, or ""."""
    try:
        with slot.session(host) as conn:
            if not PitrServer.objects.filter(pk=server.pk, enabled=False).exists():
                return "Point-in-time recovery was enabled again."
            identifier = system_identifier(conn)
            is_same_cluster = server.system_identifier in ("", identifier)
            if identifier and not is_same_cluster:
                return "" if _was_upgraded(server, host, read_facts(conn)) else OTHER_CLUSTER
            is_gone = slot.drop(conn, server.slot_name) or is_same_cluster
    except PgToolsError as error:
        log.info("could not drop the slot of %s: %s", server.name, error)
        return sanitize_text(str(error))
    return "" if is_gone else "Its system identifier cannot be read."


def _was_upgraded(server: PitrServer, host: Conninfo, facts: SourceFacts) -> bool:
    """Return whether another cluster looks like the result of pg_upgrade, which copies no physical slot.

    It has the same address, a newer major version, and WAL that continues after the old cluster's. Any other
    cluster may only have taken over the address, while the old one runs elsewhere with the slot. If the
    server has several addresses, as after a change of its URL, the old cluster may run at another of them.
    """
    return (
        addresses_in(host) == known_addresses(server)
        and facts.major > (server.major or facts.major)
        and server.slot_name not in facts.slots
        and not WalFile.objects.filter(server=server, end_lsn__gt=facts.lsn).exists()
    )


def forget(server: PitrServer, *, by: User) -> None:
    """Delete a disabled server's base backups, WAL and recovery points, and then its row.

    Upkeep continues if this takes more than a few seconds. Raise `Forbidden`, `NotFound` or `Conflict`.
    """
    require_superuser(by)
    with transaction.atomic():
        row = lock_server(server)
        if row.enabled:
            raise Conflict(f"Point-in-time recovery is enabled for {row.name}. Disable it first.")
        if row.slot_exists:
            raise Conflict(
                f"The replication slot of {row.name} may still exist, and pgbr would lose track of it. Run "
                f"this on {slot_address(row)}, then confirm that with "
                f"`{command('pitr disable')} {shlex.quote(row.name)} --slot-dropped`: "
                f"{slot.drop_sql(row.slot_name)}"
            )
        mark_forgotten(row)
        record_action(by, "delete", row)
    delete_stored(row, REQUEST_SECONDS)


def mark_forgotten(server: PitrServer) -> None:
    """End all windows of a locked, disabled server, and mark its data for deletion. Raise `Conflict`."""
    job = unfinished_jobs(server).exclude(id__in=automatic_drills(server)).first()  # Disabling cancels those.
    if job:
        raise Conflict(
            f"A {job.kind.label} on {server.name} is queued or running. Wait for it or cancel it. Nothing "
            "was deleted."
        )
    server.keep_days = 0
    PitrServer.objects.filter(pk=server.pk).update(keep_days=0, leased_until=None)
    save_assessments(server)
    BaseBackup.objects.filter(server=server).delete()
    delete_in_batches(RecoveryPoint.objects.filter(server=server))
    delete_in_batches(LargeTransaction.objects.filter(server=server))
    WalFile.objects.filter(server=server, delete_after=None).update(delete_after=Now())
    _mark_base_backups(server)


def delete_stored(server: PitrServer, seconds: float) -> bool:
    """Delete a forgotten server's objects for up to `seconds`. Return whether its row is gone too."""
    deadline = time.monotonic() + seconds
    has_second = not second_copy.delete_all(server, deadline)
    if not is_reachable_here(server.storage):
        return False
    row = PitrServer.objects.filter(pk=server.pk, enabled=False)
    try:
        store = store_for(server.storage, retry_seconds=deletion.RETRY_SECONDS)
        _mark_base_backups(server)
        deletion.delete_marked(_base_copies(server), seconds=seconds)
        if not _delete_wal(server, store, deadline) or _base_copies(server).exists():
            return False
        for timeline in WalTimeline.objects.filter(server=server).values_list("timeline", flat=True):
            store.delete(layout.history_key(server.folder, timeline))
        _delete_unrecorded(server, store)
        store.delete(layout.server_key(server.folder))
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not delete the recovery data of %s: %s", server.name, error)
        row.update(error=sanitize_text(str(error)), error_since=Coalesce("error_since", Now()))
        return False
    return not has_second and _delete_row(row.filter(slot_exists=False))


@transaction.atomic
def _delete_row(row: QuerySet[PitrServer]) -> bool:
    """Delete a server's row, unless its stream has just stored a last file. Return whether it is gone."""
    server = row.select_for_update().first()  # From now on, the stream cannot record anything.
    if server is None or WalFile.objects.filter(server=server).exists():
        return False
    server.delete()
    return True


def finish_teardowns() -> int:
    """Drop leftover slots and delete forgotten data. Return how many servers were tried (upkeep task)."""
    unfinished = PitrServer.objects.filter(Q(slot_exists=True) | Q(keep_days=0), enabled=False)
    due = unfinished.filter(Q(leased_until=None) | Q(leased_until__lte=Now()))
    tried = 0
    for server_id in list(due.values_list("pk", flat=True)):
        if server := LEASE.take_next(due.filter(pk=server_id), no_key=True):
            tried += 1
            if server.slot_exists:
                drop_slot(server, connections_to(server))
            if server.is_being_deleted:
                delete_stored(server, ROUND_SECONDS)
    return tried


def _base_copies(server: PitrServer) -> QuerySet[BackupCopy]:
    return BackupCopy.objects.filter(storage_id=server.storage_id, storage_key__startswith=server.folder)


@transaction.atomic
def _mark_base_backups(server: PitrServer) -> None:
    due = _base_copies(server).filter(deletion.due_filter())
    backups = deletion.lock_backups(BackupJob.objects.filter(id__in=due.values("backup_id")))
    deletion.mark_backups([each.id for each in backups])


def _delete_unrecorded(server: PitrServer, store: Store) -> None:
    """Delete what crashed uploads left, unless another instance wrote the folder and may still use it."""
    if server.slot_name == slot.name_for(server.pk):
        with suppress(StoreError):  # The credentials may not allow listing.
            for key in [info.key for info in store.list(server.folder) if is_pitr_key(info.key)]:
                store.delete(key)


def _delete_wal(server: PitrServer, store: Store, deadline: float) -> bool:
    """Delete the WAL files and their rows, and return whether that was finished before the deadline."""
    while files := list(WalFile.objects.filter(server=server)[:BATCH_SIZE]):
        for file in files:
            if time.monotonic() > deadline:
                return False
            store.delete(file.storage_key)
            store.delete(manifest_key(file.storage_key))
            file.delete()
    return True
