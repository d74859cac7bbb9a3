"""Updating point-in-time recovery when the database that it connects through is removed or moved.

PITR continues through another database on the server if there is one. Otherwise it is disabled. A database
that moves away is recorded (see `jobs.pitr.moved_databases`). Rows change in the caller's transaction, and
servers are contacted only after it has committed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Max

from jobs.access.audit import object_type_of, record_action, record_event
from jobs.access.destructive import one_message
from jobs.access.roles import Role, require_role, visible_to
from jobs.connections.conninfo import conninfo_for, usable_conninfo
from jobs.databases import registration
from jobs.databases.editing import DatabaseChange
from jobs.errors import InvalidValue, NotFound
from jobs.models import Database
from jobs.models.pitr import PitrServer, WalFile
from jobs.pitr import moved_databases
from jobs.pitr.servers import (
    addresses_of,
    join_addresses,
    known_addresses,
    require_superuser,
    server_for,
)
from jobs.pitr.setup import teardown
from jobs.pitr.setup.other_hosts import slot_address, slots_left
from jobs.pitr.source import slot
from jobs.pitr.source.source_facts import SourceFacts, read_facts
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.util.threads import set_during

_notes: ContextVar[list[str] | None] = ContextVar("pitr_notes", default=None)


@contextmanager
def collect_notes() -> Iterator[list[str]]:
    """Yield a list that receives messages for the user about the changes made in the block.

    It is complete once their transaction has committed, which may be after the block.
    """
    notes: list[str] = []
    with set_during(_notes, notes):
        yield notes


def save_database(change: DatabaseChange) -> Database:
    """Save a database like `DatabaseChange.save`, and let PITR react to a new address."""
    if change.is_new or not change.changed:
        return change.save()
    with watch_address(change.database, change.by):
        return change.save()


@transaction.atomic
@one_message()
def delete_database(database: Database, *, by: User, accept: Sequence[str] = ()) -> None:
    """Remove a database like `jobs.databases.registration.delete_database`, without abandoning a slot."""
    require_role(by, Role.ADMIN)
    row = visible_to(by, Database.objects.select_for_update().filter(pk=database.pk)).first()
    if row is None:
        raise NotFound(f"There is no database named {database.name!r}.")
    release([row], by)
    registration.delete_database(row, by=by, accept=accept)


def release(databases: Collection[Database], by: User) -> None:
    """Stop connecting through databases that the caller has locked and is about to delete."""
    leaving = {each.pk: each for each in databases}
    for server in PitrServer.objects.select_for_update(no_key=True).filter(database__in=leaving):
        old = leaving[server.database_id]  # type: ignore[index]
        _leave(server, old, set(leaving), by, f"The database {old.name} was removed.", _current_notes())


@transaction.atomic
def disable_on_commit(server: PitrServer, *, by: User) -> None:
    """Disable a server in the caller's transaction, and drop its slot once that has committed."""
    require_superuser(by)
    for row in PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk):
        teardown.mark_disabled(row, by)
        if row.slot_exists:
            transaction.on_commit(partial(_drop_slot, row, usable_conninfo(row.database), _current_notes()))


def connect_through(server: PitrServer, database: Database, *, by: User) -> None:
    """Use another database's connection for a server. Raise `InvalidValue` unless it is on that server."""
    require_superuser(by)
    if server_for(database) != server:
        raise InvalidValue(
            "database",
            f"{database.name} is not on the server {server.name} ({server.address}). Give another server "
            "another name.",
        )
    PitrServer.objects.filter(pk=server.pk).update(database=database)
    record_action(by, "change", server, database=database.name)


def forget_owned(user: User) -> list[PitrServer]:
    """Disable a user's servers, mark their data for deletion and return them. Raise `Conflict`."""
    servers = list(PitrServer.objects.select_for_update(no_key=True).filter(user=user))
    for server in servers:
        teardown.mark_disabled(server, user)
        teardown.mark_forgotten(server)
        record_action(user, "delete", server)
        if server.slot_exists:
            transaction.on_commit(
                partial(_drop_slot, server, usable_conninfo(server.database), _current_notes())
            )
    PitrServer.objects.filter(user=user).update(database=None)
    return servers


def removal_effect(database: Database) -> str:
    """Return a noun phrase for the PITR that removing a database would end, or ""."""
    server = PitrServer.objects.filter(database=database, enabled=True).first()
    if server is None or _successor(server, database, {database.pk}):
        return ""
    return "point-in-time recovery for its server and its replication slot (stored WAL stays recoverable)"


@contextmanager
def watch_address(database: Database, by: User) -> Iterator[None]:
    """Handle a change of a database's address that the block saves. Use it in a transaction.

    PITR follows a superuser's change if it leads to the same server or its promoted standby. It never follows
    another user's, because a hostile server could then feed WAL to the workers.
    """
    servers = list(PitrServer.objects.filter(database=database.pk).select_related("database__user"))
    left = _enabled_server_of(database)
    yield
    new = addresses_of(database) if servers or left else set()
    if left is not None and left not in servers and server_for(database) != left:
        moved_databases.record_move(left, database)
        transaction.on_commit(partial(_check_move, left, database, by, _current_notes()))
    for seen in servers:
        server, old = PitrServer.objects.select_for_update(no_key=True).get(pk=seen.pk), seen.database
        if old is not None and server.enabled:
            transaction.on_commit(partial(_note_removed_hosts, server, old, database, _current_notes()))
        if old is None or new <= known_addresses(server):
            continue
        if not (server.enabled and by.is_superuser):
            _move_away(server, old, by, f"The address of {old.name} was changed.", _current_notes())
        elif server.system_identifier:
            transaction.on_commit(partial(_follow, server, old, database, by, _current_notes()))
        else:
            PitrServer.objects.filter(pk=server.pk).update(address=join_addresses(new))


def leave_if_moved(database: Database, *, by: User) -> None:
    """Stop following a database's URL that did not answer when it was changed, if it is another cluster's."""
    require_superuser(by)
    for server in PitrServer.objects.filter(database=database, enabled=True).exclude(system_identifier=""):
        earlier = known_addresses(server) - addresses_of(database)
        facts = _facts(database) if earlier else None
        if facts is None or facts.system_identifier in ("", server.system_identifier):
            continue
        with transaction.atomic():
            for row in PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk):
                row.address = join_addresses(earlier)
                row.save(update_fields=["address"])
                _move_away(row, database, by, f"{database.name} now points to another server.", [])


def reconnect_orphans() -> int:
    """Handle enabled servers whose database was deleted by other means, and count them (upkeep task)."""
    orphans = PitrServer.objects.filter(enabled=True, database=None)
    if not orphans.exists():
        return 0
    with transaction.atomic():
        servers = list(orphans.select_for_update(no_key=True, skip_locked=True))
        for server in servers:
            _leave(server, None, set(), None, "Its database was removed.", [])
    return len(servers)


def _current_notes() -> list[str]:
    notes = _notes.get()
    return [] if notes is None else notes


def _note_removed_hosts(server: PitrServer, old: Database, new: Database, notes: list[str]) -> None:
    """Name the hosts that may have the slot, and that a URL with several hosts has lost."""
    before = usable_conninfo(old)
    after = usable_conninfo(new)
    if before is None or after is None or len(before.split_hosts()) == 1:
        return
    for host in sorted(before.split_hosts().keys() - after.split_hosts().keys()):
        if host != server.source_host and server.other_hosts.get(host) == "":
            continue
        notes.append(
            f"pgbr no longer checks {host}. If an unused replication slot remains there, it can fill the "
            f"disk. Drop it with: {slot.drop_sql(server.slot_name)}"
        )


def _enabled_server_of(database: Database) -> PitrServer | None:
    """Return the enabled server that a database is on according to its saved URL."""
    if not PitrServer.objects.filter(enabled=True).exists():
        return None
    saved = Database.objects.select_related("user").filter(pk=database.pk).first()
    server = server_for(saved) if saved else None
    return server if server is not None and server.enabled else None


def _check_move(left: PitrServer, database: Database, by: User, notes: list[str]) -> None:
    """Handle the new address of a database that PITR did not connect through. It may be the same server's."""
    server = PitrServer.objects.filter(pk=left.pk).select_related("database__user").first()
    if server is None or server_for(database) == server:
        return
    is_alias = by.is_superuser and _leads_to(database, server)
    with transaction.atomic():
        for row in PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk):
            if is_alias:
                row.address = join_addresses(known_addresses(row) | addresses_of(database))
                row.save(update_fields=["address"])
                moved_databases.forget_moves([database])
            else:
                # A configuration file that connects through another database chose the name on purpose.
                _report_move(row, database, by, notes, rename=not row.managed_by)


def _leads_to(database: Database, server: PitrServer) -> bool:
    """Return whether a database is on the server that is streamed, whose own URL may have changed too."""
    own = server.database
    if own is None or not addresses_of(own) <= known_addresses(server):
        return False
    after = _facts(database)
    if after is None or after.system_identifier != server.system_identifier:
        return False
    return (streamed := _facts(own)) is not None and streamed.is_same_server(after)


def _move_away(server: PitrServer, old: Database, by: User, reason: str, notes: list[str]) -> None:
    """Stop connecting a locked server through a database whose URL now leads elsewhere."""
    was_enabled = server.enabled
    _leave(server, old, {old.pk}, by, reason, notes)
    if was_enabled and (database := Database.objects.filter(pk=old.pk).first()):
        moved_databases.record_move(server, database)
        server.refresh_from_db()
        _report_move(server, database, by, notes, rename=True)


def _report_move(server: PitrServer, database: Database, by: User, notes: list[str], *, rename: bool) -> None:
    """Tell a superuser about a move. A server that is still streamed gives up the database's name."""
    found = []
    if rename and server.enabled and server.database is not None and server.name == database.name:
        moved_databases.rename_after(server, server.database, by)
        found.append(f"The previous server of {database.name} is now named {server.name}.")
    if moved_databases.server_left_by(database):
        found.append(" ".join(moved_databases.describe_loss(server, [database])))
    if by.is_superuser:
        transaction.on_commit(partial(notes.extend, found))


def _leave(
    server: PitrServer, old: Database | None, gone: set[UUID], by: User | None, reason: str, notes: list[str]
) -> None:
    """Connect a locked server through a database that is not in `gone`, or else disable it."""
    successor = _successor(server, old, gone)
    PitrServer.objects.filter(pk=server.pk).update(database=successor)
    if server.enabled and successor is not None:
        subject = (object_type_of(server), server.name)
        detail: dict[str, Any] = {"database": successor.name, "reason": reason}
        record_event("change", *subject, by=by, object_id=str(server.pk), owner_id=server.user_id, **detail)
        if by is not None and (by.is_superuser or successor.user_id == by.pk):
            transaction.on_commit(partial(_check_successor, successor, notes))
        return
    if server.enabled:
        note = "Point-in-time recovery was disabled, because no database on its server remains."
        transaction.on_commit(partial(notes.append, note))
    teardown.mark_disabled(server, by, reason)
    if server.slot_exists and old is not None:
        transaction.on_commit(partial(_drop_slot, server, usable_conninfo(old), notes))


def _successor(server: PitrServer, old: Database | None, gone: set[UUID]) -> Database | None:
    """Return the best remaining database on a server. One with the same role is known to work."""
    before = usable_conninfo(old)
    candidates = teardown.trusted_databases(server, old.user_id if old else None)
    usable: list[Database] = []
    same_role: list[Database] = []
    for database in candidates:
        if database.pk in gone:
            continue
        conninfo = usable_conninfo(database)
        if not conninfo:
            continue
        usable.append(database)
        if before and conninfo.user == before.user:
            same_role.append(database)
    usable.sort(key=lambda each: (each not in same_role, not each.user.is_superuser))
    return usable[0] if usable else None


def _check_successor(database: Database, notes: list[str]) -> None:
    note = f"Point-in-time recovery now connects through {database.name}."
    if (facts := _facts(database)) and not facts.may_replicate:
        note += f" No WAL is stored until you run: ALTER ROLE {facts.role} REPLICATION;"
    notes.append(note)


def _drop_slot(server: PitrServer, conninfo: Conninfo | None, notes: list[str]) -> None:
    if teardown.drop_slot(server, [conninfo] if conninfo else []):
        notes.append(f"The replication slot {server.slot_name} was dropped.")
    else:
        address = conninfo.host_label if conninfo and not slots_left(server) else slot_address(server)
        notes.append(
            f"The replication slot on {address} could not be "
            "dropped, and can fill that server's disk. If the server is gone, a pgbr superuser can click "
            "Mark as dropped on its page under Point-in-time recovery. "
            f"Otherwise run this on the server: {slot.drop_sql(server.slot_name)}"
        )


def needs_action(note: str) -> bool:
    """Return whether a note ends with SQL or a command for the user to run."""
    return note.endswith((";", "`."))


def _follow(server: PitrServer, old: Database, new: Database, by: User, notes: list[str]) -> None:
    """Move a server to its database's new address, unless that leads to another cluster or a clone."""
    after = _facts(new)  # First, because the receiver soon creates the slot there.
    before = _facts(old)
    addresses = addresses_of(new)
    if before and after and before.is_same_server(after):
        addresses |= known_addresses(server)
    elif after and not (_continues(server, before, after) or _replaces(server, old, before, after)):
        with transaction.atomic():
            for row in PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk):
                _move_away(row, old, by, f"{new.name} now points to another server.", notes)
        _drop_at(new, server.slot_name)  # A clone may have a copy of it.
        return
    elif before and not after and _successor(server, old, {old.pk}):
        # The new address may be anything, so the server stays protected for its other databases.
        with transaction.atomic():
            for row in PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk):
                _move_away(row, old, by, f"The new address of {new.name} does not answer.", notes)
        return
    elif not (after and _drop_at(old, server.slot_name)):
        # The address may be mistyped, so the slot is not dropped before the new server has answered.
        notes.append(
            "Point-in-time recovery follows the new address. If the previous server is another one and still "
            f"exists, run this there, or its disk can fill: {slot.drop_sql(server.slot_name)}"
        )
        addresses |= set() if after else known_addresses(server)
    PitrServer.objects.filter(pk=server.pk).update(address=join_addresses(addresses))


def _continues(server: PitrServer, before: SourceFacts | None, after: SourceFacts) -> bool:
    """Return whether another running server continues the stored WAL. A clone would contradict it."""
    if after.system_identifier != server.system_identifier:
        return False
    stored = WalFile.objects.filter(server=server).aggregate(newest=Max("timeline"))["newest"] or 1
    was_moved = server.slot_name in after.slots and not (before and server.slot_name in before.slots)
    return after.in_recovery or after.timeline > (before.timeline if before else stored) or was_moved


def _replaces(server: PitrServer, old: Database, before: SourceFacts | None, after: SourceFacts) -> bool:
    """Return whether a recovered server takes the place of one that is gone or has no other database.

    Its timeline may be any. The receiver stores its history separately if that is necessary.
    """
    is_recovered = after.system_identifier == server.system_identifier and after.timeline > 1
    return is_recovered and not (before and _successor(server, old, {old.pk}))


def _drop_at(database: Database, name: str) -> bool:
    with suppress(PgToolsError, CannotDecrypt), slot.session(conninfo_for(database)) as conn:
        slot.drop(conn, name)
        return True
    return False


def _facts(database: Database) -> SourceFacts | None:
    with suppress(PgToolsError, CannotDecrypt), slot.session(conninfo_for(database)) as conn:
        return read_facts(conn)
    return None
