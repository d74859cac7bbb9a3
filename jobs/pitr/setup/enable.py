"""Enabling and disabling of point-in-time recovery, behind `schedules.pitr_schedules.enable_pitr`.

`PitrServer.slot_exists` is set before the slot is created and cleared after it is dropped, so that no crash
leaves a slot that pgbr does not know about.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q
from django.db.models.functions import Now
from django.utils import timezone

from jobs.access.audit import diff_fields, object_type_of, record_action, record_event
from jobs.access.destructive import unreported
from jobs.catalog.manifest import encode_manifest
from jobs.catalog.storages import (
    default_storage,
    destination_error,
    is_reachable_here,
    store_for,
)
from jobs.catalog.usable_copies import lost_message
from jobs.connections.conninfo import conninfo_for
from jobs.errors import Conflict, InvalidValue, NotFound, ServiceError
from jobs.metadata.sql import fetch_rows
from jobs.models import Database, Storage
from jobs.models.history import BASE_BACKUPS, BackupJob
from jobs.models.pitr import PitrServer, WalFile, WalGap
from jobs.pitr.base_backup.enqueue import request_base_backup
from jobs.pitr.copies.second_copy import require_compatible
from jobs.pitr.copies.stored_files import write_metadata
from jobs.pitr.servers import (
    addresses_of,
    free_name,
    join_addresses,
    known_addresses,
    older_servers,
    require_superuser,
    retired_name,
    server_for,
)
from jobs.pitr.setup import grace, preflight
from jobs.pitr.setup.options import STORAGE_ADVICE, PitrSettings, default_storage_for
from jobs.pitr.setup.teardown import connections_to, disable, drop_slot, forget, mark_disabled
from jobs.pitr.source import slot
from jobs.pitr.source.source_facts import SourceFacts, read_facts
from jobs.pitr.wal import layout
from jobs.pitr.wal.continuity import why_not_continued
from jobs.pitr.wal.wal_manifest import build_description
from jobs.runtime import scratch
from jobs.runtime.request_limits import inspection_limit
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.errors import PgToolsError
from pgbr.storage.base import StoreError
from pgbr.util.text import pluralize

__all__ = ["PitrSettings", "activate", "change_settings", "disable", "enable", "forget", "start_new_history"]

LOCK_KEY = 0x70676272_70697472  # "pgbrpitr" in ASCII.
SETUP_TIME = timedelta(seconds=60)  # Receivers leave a new server alone for this long, or until it is set up.
RETRY_SECONDS = 5.0  # for an unreachable storage
FIRST_BACKUP = "Point-in-time recovery was enabled."
NEW_HISTORY = (
    "This happens when a server is reset to a snapshot or replaced by a recovered one. The earlier history "
    "stays recoverable as the server {}, until you delete its data."
)
MAX_HISTORIES_PER_HOUR = 5  # Each costs a base backup that never expires.
SCHEDULES = ("base_backup", "incremental", "drill")  # Each has the columns NAME_cron and next_NAME_at.
INHERITED = (
    "managed_by",
    "session_database",
    "refused_databases",
    "recovery_needs",
    "incrementals_stopped_by",
)  # by a new history, besides the settings

log = logging.getLogger(__name__)


def enable(
    database: Database, settings: PitrSettings, *, by: User, connect: bool = True, name: str = ""
) -> PitrServer:
    """Enable PITR for a database's server, or change its settings if it is enabled.

    With `connect`, do not call this in a transaction that may be rolled back, because it creates the slot.
    Without it, the WAL receiver calls `activate` later. `name` defaults to the database's.

    Raise `ServiceError`, `PgToolsError`, `StoreError` or `CannotDecrypt`.
    """
    require_superuser(by)
    settings.validate()
    known = server_for(database)
    if known is not None and known.enabled:
        return change_settings(known, settings, by=by, connect=connect)
    if known is not None and known.is_being_deleted:
        known = None
    storage = settings.storage or (known.storage if known else default_storage_for(database))
    storage = storage or default_storage(STORAGE_ADVICE)
    settings = replace(settings, storage=storage)
    _refuse_unwritable_storages(settings.columns())
    settings.validate()
    require_compatible(storage, settings.second_storage)
    if not connect:
        conninfo_for(database)  # Refuse a database without a URL.
        return _insert(_prepare(database, settings, by, name, None), by)[0]
    with inspection_limit.acquire(by):
        inspection = preflight.inspect(database, settings, known)
        if inspection.twin is not None:
            return _add_addresses(inspection.twin, database)
        facts = inspection.require_passed()
        resumed = known if known and _can_resume(known, database, settings, facts) else None
        return _start(_prepare(database, settings, by, name, resumed), database, facts, by)


def activate(server: PitrServer) -> None:
    """Check an enabled server that has no facts yet, create its slot and request its first base backup.

    This updates `server`, and may be repeated after a failure. Raise like `enable`.
    """
    if server.database is None:
        raise Conflict(f"The database through which pgbr reached {server.name} was removed.")
    inspection = preflight.inspect(server.database, PitrSettings.of(server), server)
    if inspection.twin is not None:
        _add_addresses(inspection.twin, server.database)
        raise Conflict(
            f"{server.name} is the same server as {inspection.twin.name}, which already has point-in-time "
            f"recovery. Disable it for {server.name}."
        )
    columns = _fact_columns(inspection.require_passed())
    described = PitrServer.objects.get(pk=server.pk)
    _assign(described, columns)
    write_description(described)
    still_enabled = PitrServer.objects.filter(pk=server.pk, enabled=True)
    if not still_enabled.update(slot_exists=True):
        raise Conflict(f"Point-in-time recovery was disabled for {server.name}.")
    _create_slot(server, server.database, columns)


def start_new_history(server: PitrServer, reason: str) -> None:
    """Disable a server that `reason` found on another history, and continue with a new one of the same name.

    The WAL receiver calls `activate` for it. Do nothing if `server`'s receiver has lost its lease. Raise
    `Conflict` if this keeps happening.
    """
    with transaction.atomic():
        fetch_rows("SELECT pg_advisory_xact_lock(%(key)s)", {"key": LOCK_KEY})
        rows = PitrServer.objects.select_for_update(no_key=True)
        old = rows.filter(pk=server.pk, claim_id=server.claim_id, enabled=True).first()
        if old is None or old.database is None:
            return
        since = timezone.now() - timedelta(hours=1)
        recent = [each for each in older_servers(old) if each.created_at > since]
        if len(recent) >= MAX_HISTORIES_PER_HOUR:
            raise Conflict(
                f"{reason} Its history has changed {MAX_HISTORIES_PER_HOUR} times within an hour, so the "
                "database's URL may lead to several servers. Point it to one of them. To start a new window "
                f"now, run `{command('pitr disable')}` and then `{command('pitr enable')}`."
            )
        mark_disabled(old, None, reason)
        new = _prepare(old.database, PitrSettings.of(old), old.user, old.name, None)
        _assign(new, {name: getattr(old, name) for name in INHERITED})
        if not known_addresses(new).isdisjoint(known_addresses(old)):
            new.address = join_addresses(known_addresses(new) | known_addresses(old))
        _take_name(new)
        new.save()
        old.refresh_from_db()
        message = f"{reason} {NEW_HISTORY.format(old.name)}"
        WalGap.objects.create(server=new, reason=message)
        subject = (object_type_of(new), new.name)
        record_event("enable", *subject, by=None, object_id=str(new.pk), owner_id=new.user_id, reason=reason)
    log.warning("%s: %s", new.name, message)
    drop_slot(old, connections_to(old))  # Upkeep repeats it after a failure.


def change_settings(
    server: PitrServer, settings: PitrSettings, *, by: User, connect: bool = True
) -> PitrServer:
    """Change an enabled server's settings, and return its current row. Raise like `enable`."""
    require_superuser(by)
    settings.validate()
    if connect and server.allow_unlimited_wal and not settings.allow_unlimited_wal and server.database:
        with inspection_limit.acquire(by), slot.session(conninfo_for(server.database)) as conn:
            finding = preflight.wal_limit(read_facts(conn), settings)
        if finding.level == "stop":
            raise InvalidValue("allow_unlimited_wal", finding.text)
    with transaction.atomic():
        row = PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk, enabled=True).first()
        if row is None:
            raise NotFound(f"Point-in-time recovery is not enabled for {server.name}.")
        old = PitrSettings.of(row).columns()
        changes = {name: value for name, value in settings.columns().items() if value != old[name]}
        if changes:
            effects = _destructive_effects(row, settings.keep_days, settings.second_storage)
            grace.start(row, settings)
            row.refresh_from_db()
            _save_changes(row, changes)
            record_action(by, "change", row, effects=effects, **diff_fields(old, changes, shown=old))
    return row


def _destructive_effects(old: PitrServer, keep_days: int, second_storage: Storage | None) -> list[str]:
    effects = []
    if keep_days < old.keep_days:
        days = pluralize(keep_days, "day")
        effects.append(f"shortened the recovery window of {old.name!r} from {old.keep_days} to {days}")
    if old.second_storage is not None and second_storage != old.second_storage:
        effects.append(f"removed the second storage {old.second_storage.name!r} from the server {old.name!r}")
    return effects


def write_description(server: PitrServer) -> None:
    """Store `server.json`, from which a storage import recreates the server's row."""
    content = build_description(server)
    store = store_for(server.storage, retry_seconds=RETRY_SECONDS, to_write=True)
    store.prepare()
    write_metadata(store, layout.server_key(server.folder), encode_manifest(content))


def _refuse_unwritable_storages(columns: Mapping[str, Any]) -> None:
    for name in ("storage", "second_storage"):
        if (storage := columns.get(name)) and storage.lost_at:
            raise InvalidValue(name, lost_message([storage]))
        if storage and (error := destination_error(storage)):
            raise InvalidValue(name, error)


def _save_changes(row: PitrServer, changes: Mapping[str, Any]) -> None:
    _refuse_unwritable_storages(changes)
    if changes.keys() & {"storage", "second_storage"}:
        require_compatible(
            changes.get("storage", row.storage), changes.get("second_storage", row.second_storage)
        )
    columns = dict(changes)
    if "storage" in changes:
        if row.system_identifier or row.slot_exists:
            raise InvalidValue(
                "storage",
                f"The storage cannot be changed, because the WAL of {row.name} is in {row.storage.name!r}. "
                "Disable point-in-time recovery, then enable it with the new storage. What is stored stays "
                "recoverable.",
            )
        columns["folder"] = layout.server_directory(changes["storage"].prefix, row.name, row.pk)
    for name in SCHEDULES:
        if changes.keys() & {f"{name}_cron", "timezone"}:
            columns[f"next_{name}_at"] = None  # `schedules.pitr_schedules` computes it.
    _assign(row, columns)
    row.save(update_fields=list(columns))
    if "keep_days" in changes and row.system_identifier:
        transaction.on_commit(partial(_update_description, row))


def _update_description(server: PitrServer) -> None:
    try:
        write_description(server)
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not update server.json of %s: %s", server.name, error)


def _can_resume(server: PitrServer, database: Database, settings: PitrSettings, facts: SourceFacts) -> bool:
    """Return whether new WAL can go into a disabled server's folder.

    It cannot if another instance wrote the folder and may still use it, or if the source was reset to an
    earlier state, so that it would write different WAL at positions that are already stored.
    """
    later = Q(timeline__gt=facts.timeline) | Q(end_lsn__gt=facts.lsn)
    if not (
        (server.system_identifier, server.major) == (facts.system_identifier, facts.major)
        and server.storage == settings.storage
        and server.slot_name == slot.name_for(server.pk)
        and (facts.in_recovery or not WalFile.objects.filter(later, server=server).exists())
    ):
        return False
    with scratch.make_temporary_directory("wal") as folder:
        return not why_not_continued(server, conninfo_for(database), folder)


def _prepare(
    database: Database, settings: PitrSettings, by: User, name: str, resumed: PitrServer | None
) -> PitrServer:
    """Return the unsaved row of a server that is being enabled."""
    server = resumed or PitrServer(name=name or database.name, user=by)
    _assign(
        server, settings.columns() | {"enabled": True, "enabled_at": timezone.now(), "database": database}
    )
    _assign(server, dict.fromkeys([*(f"next_{each}_at" for each in SCHEDULES), "claim_id", "error_since"]))
    server.error, server.other_hosts = "", {}
    server.address = join_addresses(known_addresses(server) | addresses_of(database))
    if resumed is None:
        server.folder = layout.server_directory(server.storage.prefix, server.name, server.pk)
        server.slot_name = slot.name_for(server.pk)
    return server


def _start(server: PitrServer, database: Database, facts: SourceFacts, by: User) -> PitrServer:
    """Save a checked server and create its slot. After a failure, it is not enabled."""
    is_new = server._state.adding
    _assign(server, _fact_columns(facts) | {"slot_exists": True, "leased_until": Now() + SETUP_TIME})
    write_description(server)
    row, inserted = _insert(server, by)
    try:
        if inserted:
            _create_slot(row, database, {"leased_until": None})
    except PgToolsError, ServiceError:
        with unreported():
            if not disable(row, by=by) and is_new:
                forget(row, by=by)
        raise
    if is_new and not inserted:
        with suppress(StoreError):
            store_for(server.storage, retry_seconds=0).delete(layout.server_key(server.folder))
    return row


@transaction.atomic
def _insert(server: PitrServer, by: User) -> tuple[PitrServer, bool]:
    """Save the row and return it with True, or return the row that a concurrent request has enabled."""
    fetch_rows("SELECT pg_advisory_xact_lock(%(key)s)", {"key": LOCK_KEY})
    database = Database.objects.select_for_update(no_key=True).filter(Q(pk=server.database_id)).first()
    if database is None:
        raise NotFound("The database was removed meanwhile.")
    if (other := server_for(database)) and other.enabled:
        return other, False
    effects: list[str] = []
    if server._state.adding:
        _take_name(server)
    elif stored := PitrServer.objects.select_for_update().filter(pk=server.pk, keep_days__gt=0).first():
        effects = _destructive_effects(stored, server.keep_days, server.second_storage)
        grace.start(stored, PitrSettings.of(server))
        server.refresh_from_db(fields=["grace_keep_days", "grace_until"])
    else:
        raise Conflict(f"The stored data of {server.name} was deleted meanwhile. Try again.")
    server.save()
    server.refresh_from_db()
    record_action(by, "enable", server, effects=effects, database=database.name, storage=server.storage.name)
    return server, True


def _take_name(server: PitrServer) -> None:
    """Make a new server's name unique. A disabled server gives up the name, because users type it."""
    holder = PitrServer.objects.filter(name=server.name).first()
    if holder is None:
        return
    if holder.enabled:
        server.name = free_name(server.name)
    else:
        name = free_name(retired_name(holder.name, holder.caught_up_at or timezone.now()))
        PitrServer.objects.filter(pk=holder.pk).update(name=name)
        BackupJob.objects.filter(BASE_BACKUPS, database_name=holder.name).update(database_name=name)
        holder.name = name
        # An import takes the name from server.json. An imported server's folder is another instance's.
        is_ours = holder.slot_name == slot.name_for(holder.pk) and not holder.is_being_deleted
        if is_ours and holder.system_identifier and is_reachable_here(holder.storage):
            transaction.on_commit(partial(_update_description, holder))


def _create_slot(server: PitrServer, database: Database, columns: Mapping[str, Any]) -> None:
    """Create the slot, then save `columns` and request a base backup, unless the server was disabled."""
    with slot.session(conninfo_for(database)) as conn:
        left = slot.state(conn, server.slot_name)
        if left is not None and left.is_lost:
            slot.drop(conn, server.slot_name)
        slot.create(conn, server.slot_name)
    with transaction.atomic():
        rows = PitrServer.objects.filter(pk=server.pk)
        if rows.filter(enabled=True).update(**columns, slot_exists=True):
            server.refresh_from_db()
            request_base_backup(server, FIRST_BACKUP, pause=False)
            return
        rows.update(slot_exists=True)  # Upkeep drops it.
    raise Conflict(f"Point-in-time recovery was disabled for {server.name} meanwhile.")


@transaction.atomic
def _add_addresses(server: PitrServer, database: Database) -> PitrServer:
    row = PitrServer.objects.select_for_update(no_key=True).get(pk=server.pk)
    row.address = join_addresses(known_addresses(row) | addresses_of(database))
    row.save(update_fields=["address"])
    return row


def _fact_columns(facts: SourceFacts) -> dict[str, Any]:
    names = ("system_identifier", "major", "segment_bytes")
    return {name: getattr(facts, name) for name in names} | {"is_standby": facts.in_recovery}


def _assign(server: PitrServer, columns: Mapping[str, Any]) -> None:
    for name, value in columns.items():
        setattr(server, name, value)
