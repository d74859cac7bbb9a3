"""Declaring storages lost, and reversing that. See `jobs.catalog.usable_copies` for the effect on copies."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Count, Max, QuerySet
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.access.destructive import one_message
from jobs.access.roles import Role, require_all_databases, require_role
from jobs.catalog.directory_reports import directory_error, local_storages
from jobs.catalog.hosts import live_homes
from jobs.catalog.lost_wal import mark_uncopied_missing
from jobs.catalog.storage_rules import lock_visible
from jobs.catalog.storages import default_storage_rows
from jobs.catalog.usable_copies import only_in
from jobs.errors import Conflict, Forbidden, NotFound
from jobs.models import BackupJob, Database, LastingTrouble, PitrServer, Storage, Upload
from jobs.models.storage import StorageKind
from jobs.pitr.setup import teardown
from jobs.pitr.setup.other_hosts import slot_address
from jobs.pitr.source import slot
from jobs.runtime.host_identity import host_of
from pgbr.invocation import command
from pgbr.util.text import format_names, pluralize

MAX_LISTED_DATABASES = 20
KEPT = "No file or stored key is deleted, and the declaration can be reversed."


@dataclass(frozen=True)
class Consequences:
    """Sentences about what has no surviving copy (`losses`), and about what stops working (`effects`)."""

    losses: list[str]
    effects: list[str]


def can_declare(user: User, storage: Storage) -> bool:
    """Return whether a user who has the Admin role may declare the storage lost."""
    return user.is_superuser or storage.user_id == user.pk


def storages_on_host(host: str, by: User, *, lost: bool) -> list[Storage]:
    """Return a host's local storages that are declared lost, or with `lost=False` those that can be.

    `host` is a host name or the name of a PGBR_HOME. A rebuilt host may have the name of the lost one, so a
    PGBR_HOME that is in use is never selected. Raise `Forbidden`, `NotFound` or `Conflict`.
    """
    require_role(by, Role.ADMIN)
    if not by.is_superuser:
        raise Forbidden("Only a pgbr superuser can declare a host lost, or reverse that.")
    rows = [row for row in _all_on_host(host) if (row.lost_at is not None) == lost]
    if not rows:
        state = "not" if lost else "already"
        raise Conflict(f"The host {host_of(host)} is {state} declared lost.")
    if lost:
        return rows
    in_use = live_homes()
    unused = [row for row in rows if row.home not in in_use]
    if not unused:
        raise Conflict(
            f"pgbr is running on the host {host_of(host)}. If one of its disks is lost, declare that storage "
            "lost."
        )
    return unused


def _all_on_host(host: str) -> list[Storage]:
    """Return the local storages of a host or PGBR_HOME, or raise `NotFound` if it has none."""
    local = list(Storage.objects.filter(kind=StorageKind.FOLDER).exclude(home=""))
    there = [row for row in local if host in (row.home, host_of(row.home))]
    if not there:
        known = format_names({host_of(row.home) for row in local}) or "none"
        raise NotFound(f"No local storage is on a host named {host!r}. Hosts with local storages: {known}.")
    return there


def select_storages(storage: Storage, by: User, *, whole_host: bool, lost: bool) -> list[Storage]:
    """Return the storage, or with `whole_host` the result of `storages_on_host` for its host."""
    if not whole_host:
        return [storage]
    if not (storage.is_local and storage.home):
        raise Conflict(f"The storage {storage.name!r} does not belong to one host.")
    return storages_on_host(storage.home, by, lost=lost)


def consequences(storages: Sequence[Storage], by: User) -> Consequences:
    """Describe what declaring the storages lost would do. Raise like `declare_lost`."""
    for storage in storages:
        _require_change(storage, by, lost=True)
    rows = Storage.objects.filter(pk__in=[storage.pk for storage in storages])
    effects = [
        "Schedules use their other storages and keep the encryption recipients. A schedule with no other "
        "storage fails until you give it one."
    ]
    if default_storage_rows().filter(pk__in=rows).exists():
        effects.append("Uploads, and backups to the default storage, fail until you configure another one.")
    if names := format_names(Database.objects.filter(storage__in=rows).values_list("name", flat=True)):
        effects.append(f"Backups of {names} to the database's own storage fail until you select another one.")
    if rows.exclude(seal_to="").exists():
        effects.append("Enable encryption on any storage that takes its place.")
    for server in PitrServer.objects.filter(storage__in=rows, keep_days__gt=0):
        stops = " WAL streaming stops and its replication slot is dropped." if server.enabled else ""
        second = server.second_storage
        result = f"are limited to the copy in {second.name}" if second else "stop counting"
        effects.append(f"The recovery windows of {server.name} {result}.{stops}")
    return Consequences(_losses(rows), effects)


def _losses(storages: QuerySet[Storage]) -> list[str]:
    backups = BackupJob.objects.filter(only_in(storages), trashed_at=None).order_by("database_name")
    found = list(backups.values_list("database_name").annotate(Count("id"), Max("completed_at")))
    lines = [
        f"{name}: {pluralize(count, 'backup has', 'backups have')} no surviving copy"
        + (f" (newest: {newest:%Y-%m-%d %H:%M} UTC)." if newest else ".")
        for name, count, newest in found[:MAX_LISTED_DATABASES]
    ]
    if others := found[MAX_LISTED_DATABASES:]:
        lines.append(f"Backups of {pluralize(len(others), 'more database')} have no surviving copy.")
    if uploads := Upload.objects.filter(storage__in=storages).count():
        lines.append(f"{pluralize(uploads, 'upload')} can no longer be restored.")
    return lines or ["No backup loses its last intact copy."]


def declare_lost(storages: Sequence[Storage], *, by: User) -> list[str]:
    """Declare storages lost, stop the WAL streaming to them, and return what the user should do next.

    Raise `Forbidden`, `NotFound` or `Conflict`.
    """
    with transaction.atomic(), one_message():
        for storage in storages:
            row = lock_visible(storage, by)
            _require_change(row, by, lost=True)
            Storage.objects.filter(pk=row.pk).update(lost_at=Now())
            _retitle_resolutions(row)
            record_action(by, "declare lost", row)
        streamed = PitrServer.objects.filter(storage__in=storages, enabled=True)
        servers = list(streamed.select_for_update(no_key=True))
        for server in servers:
            teardown.mark_disabled(server, by, "Its storage was declared lost.")
        for server in PitrServer.objects.filter(storage__in=storages).exclude(second_storage=None):
            mark_uncopied_missing(server)
    return [_drop_slot(server) for server in servers]


def _drop_slot(server: PitrServer) -> str:
    """Try to drop a disabled server's slot, and return how to continue. Upkeep retries a failure."""
    name = shlex.quote(server.database.name) if server.database else "DATABASE"
    advice = (
        f"Point-in-time recovery of {server.name} is disabled. To continue in another storage, run "
        f"`{command('pitr enable')} {name} --storage STORAGE`."
    )
    if server.slot_exists and not teardown.drop_slot(server, teardown.connections_to(server)):
        sql = slot.drop_sql(server.slot_name)
        retry = f"pgbr retries, or you can run this on {slot_address(server)}: {sql}"
        return f"{advice} Its replication slot could not be dropped yet. {retry}"
    return advice


def undo_lost(storages: Sequence[Storage], *, by: User) -> list[str]:
    """Use storages again that were declared lost, and return what the user should do next.

    Each is scanned soon, which finds any missing file. Raise `Forbidden`, `NotFound` or `Conflict`.
    """
    with transaction.atomic():
        for storage in storages:
            row = lock_visible(storage, by)
            _require_change(row, by, lost=False)
            Storage.objects.filter(pk=row.pk).update(lost_at=None, swept_at=None)
            record_action(by, "undo lost", row)
    # Check after the commit, so that a hung network mount does not keep the rows locked.
    errors = map(directory_error, local_storages().filter(pk__in=[storage.pk for storage in storages]))
    warnings = [f"The directory is still unavailable on this host. {error}" for error in errors if error]
    return warnings + [
        f"Point-in-time recovery of {server.name} stays disabled. `{command('pitr enable')}` enables it."
        for server in PitrServer.objects.filter(storage__in=storages, enabled=False, keep_days__gt=0)
    ]


def _require_change(storage: Storage, by: User, *, lost: bool) -> None:
    require_role(by, Role.ADMIN)
    require_all_databases(by, "manage storages")
    if not can_declare(by, storage):
        raise Forbidden(
            f"Only its owner or a pgbr superuser can declare {storage.name!r} lost, or reverse that."
        )
    if (storage.lost_at is not None) == lost:
        raise Conflict(f"The storage {storage.name!r} is {'already' if lost else 'not'} declared lost.")


def _retitle_resolutions(storage: Storage) -> None:
    """Make the storage's open alerts end with the reason, instead of "healthy again"."""
    for trouble in LastingTrouble.objects.filter(subject__contains=str(storage.pk)):
        said = trouble.said | {"over": f"The storage {storage.name} was declared lost"}
        LastingTrouble.objects.filter(pk=trouble.pk).update(said=said)
