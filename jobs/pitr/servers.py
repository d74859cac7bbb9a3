"""Lookup of the servers with point-in-time recovery, and of the registered databases on them.

Nothing here uses the network. A database is on a server if it has one of the server's addresses. The system
identifier alone would not do, because clones share it.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterable
from datetime import datetime

from django.contrib.auth.models import User
from django.db.models import Q, QuerySet

from jobs.access.roles import refusal_message
from jobs.connections.conninfo import conninfo_for, server_facts, usable_conninfo
from jobs.errors import Forbidden, NotFound
from jobs.metadata.sql import sanitize_text
from jobs.models import Database, PitrServer, QueuedJob
from jobs.models.queue import IN_QUEUE
from jobs.models.records import RecoveryRecord
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.util.text import format_names

MAX_LISTED_NAMES = 10
RETIRED_SUFFIX = re.compile(r"\d{4}-\d\d-\d\d(-\d+)?")  # A number follows the date if the name was taken.


def require_superuser(by: User) -> None:
    """Raise `Forbidden` unless the user is an active superuser. The WAL exposes the whole server."""
    if not by.is_active:
        raise Forbidden(f"The user {by.get_username()} is not active.")
    if not by.is_superuser:
        raise Forbidden(refusal_message(by, None))


def find_server(name: str, by: User) -> PitrServer:
    """Return the server that has this name, or that a registered database with this name is on.

    It may be disabled. Raise `Forbidden` or `NotFound`.
    """
    require_superuser(by)
    if len(name) > 100 or sanitize_text(name) != name:
        raise NotFound("There is no server or database with this name.")
    server = PitrServer.objects.filter(name=name).first()
    if server:
        return server
    databases = list(Database.objects.filter(name=name).select_related("user"))
    own = [each for each in databases if each.user_id == by.pk]
    candidates = own or databases
    found: set[PitrServer] = set()
    for database in candidates:
        server = server_for(database)
        if server:
            found.add(server)
    if len(found) == 1:
        return found.pop()
    names = ", ".join(PitrServer.objects.values_list("name", flat=True)[:MAX_LISTED_NAMES])
    if found:
        raise NotFound(f"Several users have a database named {name!r}. Give the server's name: {names}.")
    ids = [str(each.pk) for each in candidates]
    left = PitrServer.objects.filter(moved_databases__has_any_keys=ids).first()
    if left:
        raise NotFound(
            f"The database {name!r} has lost point-in-time recovery, because its URL now leads to another "
            f"server. Enable it there with `{command('pitr enable')} {shlex.quote(name)}`. Its earlier data "
            f"is in the windows of the server {left.name!r}."
        )
    if databases:
        raise NotFound(
            f"Point-in-time recovery is not enabled for {name!r}. Enable it with `{command('pitr enable')}`."
        )
    known = names or f"none yet (see `{command('pitr enable')}`)"
    raise NotFound(
        f"There is no server or database named {name!r}. Servers with point-in-time recovery: {known}."
    )


def source_name(server: PitrServer, database_name: str) -> str:
    """Return the NAME to print in a command that reads a registered database's past from `server`.

    This is the database's own name if `find_server` leads from it to that server for every user. Otherwise
    it is the server's name, as for a database that has moved, or is on the primary of a streamed standby.
    """
    if PitrServer.objects.filter(name=database_name).exists():  # A server's name takes precedence.
        return server.name
    databases = Database.objects.filter(name=database_name).select_related("user")
    servers = {server_for(database) for database in databases}
    return database_name if servers == {server} else server.name


def repair_names(server: PitrServer, source: str, target: str) -> list[str]:
    """Return the arguments that make `repair` read from `server` and change `target`, such as ["wiki"].

    `source` and `target` are registered databases. They differ if the source is on a standby.
    """
    name = source_name(server, source)
    return [name] if name == target else [name, "--into", target]


def server_for(database: Database) -> PitrServer | None:
    """Return the server that a database is on: the enabled one, otherwise the newest disabled one."""
    servers = list(PitrServer.objects.order_by("-enabled", "-created_at"))
    addresses = addresses_of(database) if servers else set()
    return next((each for each in servers if _is_on(each, database, addresses)), None)


def server_covering(database: Database, servers: Iterable[PitrServer] | None = None) -> PitrServer | None:
    """Return the server whose WAL has a database's changes: its own, or a standby of it."""
    rows = PitrServer.objects.all() if servers is None else servers
    addresses = addresses_of(database)
    found = [each for each in rows if _is_on(each, database, addresses) or _is_on_primary(each, database)]
    return max(found, key=lambda each: (each.enabled, not each.is_standby, each.created_at), default=None)


def writable_databases(server: PitrServer) -> list[Database]:
    """Return the registered databases on a server or, if it is a standby, on its primary or a clone."""
    if not server.is_standby:
        return databases_on(server)
    return [each for each in Database.objects.select_related("user") if _is_on_primary(server, each)]


def default_targets(server: PitrServer, name: str) -> list[Database]:
    """Return the registered databases that can write to the server's database `name`, the best first.

    A standby has none if they are at several addresses, because a clone looks like its primary.
    """
    found = [each for each in writable_databases(server) if name_on_server(each) == name]
    if server.is_standby and len({join_addresses(addresses_of(each)) for each in found}) > 1:
        return []
    return sorted(found, key=lambda each: (each.pk != server.database_id, each.user_id != server.user_id))


def name_on_server(database: Database) -> str:
    """Return a registered database's name in PostgreSQL, or "" if its connection is unusable."""
    conninfo = usable_conninfo(database)
    return conninfo.dbname if conninfo else ""


def lock_server(server: PitrServer) -> PitrServer:
    """Lock a server's row until the transaction ends, and return it. Raise `NotFound`."""
    row = PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk).first()
    if row is None:
        raise NotFound(f"There is no server named {server.name!r}.")
    return row


def free_name(preferred: str) -> str:
    """Return a name that no server has: the preferred one, or that with a number such as "shop-2"."""
    taken = set(PitrServer.objects.values_list("name", flat=True))
    candidates = [preferred, *(f"{preferred[:90]}-{number}" for number in range(2, len(taken) + 3))]
    return next(name for name in candidates if name not in taken)


def retired_name(name: str, until: datetime) -> str:
    """Return the name that a disabled server gets when a new one takes its name."""
    return f"{name[:70]}-until-{until:%Y-%m-%d}"


def older_servers(server: PitrServer) -> list[PitrServer]:
    """Return the disabled servers that had this server's name before it, newest first."""
    start = f"{server.name[:70]}-until-"
    rows = PitrServer.objects.filter(name__startswith=start, enabled=False, keep_days__gt=0)
    found = [each for each in rows if RETIRED_SUFFIX.fullmatch(each.name, len(start))]
    return sorted(found, key=lambda each: (each.name[: len(start) + 10], len(each.name), each.name))[::-1]


def databases_on(server: PitrServer) -> list[Database]:
    """Return all users' registered databases on a server, ordered by name."""
    rows = Database.objects.select_related("user")
    return [each for each in rows if _is_on(server, each, addresses_of(each))]


def repairable_neighbors(database: Database) -> list[tuple[Database, Conninfo]]:
    """Return the same account's other databases at a database's address, with their connections.

    Protected databases are left out, because no job may write to them.
    """
    addresses = addresses_of(database)
    rows = Database.objects.filter(user_id=database.user_id, protected=False).exclude(pk=database.pk)
    found = []
    for other in rows.select_related("user"):
        if addresses & addresses_of(other):
            found.append((other, conninfo_for(other)))
    return found


def servers_depending_on(user: User) -> str:
    """Return the names of the servers that a user owns, or whose storage they own, as a phrase."""
    servers = PitrServer.objects.filter(Q(user=user) | Q(storage__user=user) | Q(second_storage__user=user))
    return format_names(servers.values_list("name", flat=True))


def addresses_of(database: Database) -> set[str]:
    """Return a database's normalized addresses as "host:port", or none if its URL is unusable.

    A tunnel adds " via " and its SSH server.
    """
    conninfo = usable_conninfo(database)
    return addresses_in(conninfo) if conninfo else set()


def addresses_in(conninfo: Conninfo) -> set[str]:
    return {
        " via ".join([f"[{host}]:{port}" if ":" in host else f"{host}:{port}", *via])
        for host, port, *via in conninfo.server
    }


def known_addresses(server: PitrServer) -> set[str]:
    """Return the addresses that are known to lead to a server. `PitrServer.address` lists them."""
    return set(filter(None, server.address.split(",")))


def join_addresses(addresses: Iterable[str]) -> str:
    """Return the value of `PitrServer.address` for some addresses."""
    return ",".join(sorted(addresses))


def _is_on(server: PitrServer, database: Database, addresses: set[str]) -> bool:
    if server.database_id == database.pk:
        return True
    if addresses.isdisjoint(known_addresses(server)):
        return False
    # Another cluster may have taken over the address of a server that is no longer streamed.
    seen = database.facts.get("system_identifier") if isinstance(database.facts, dict) else None
    return server.enabled or not seen or server.system_identifier in ("", seen)


def _is_on_primary(server: PitrServer, database: Database) -> bool:
    """Return whether `server` is a standby, and the database was last seen on a primary of its cluster."""
    facts = server_facts(database)
    if not (server.is_standby and server.system_identifier) or facts.get("in_recovery"):
        return False
    is_same_cluster = facts.get("system_identifier") == server.system_identifier
    return is_same_cluster and not _is_on(server, database, addresses_of(database))


def unfinished_jobs(server: PitrServer) -> QuerySet[QueuedJob]:
    """Return the server's base backups, recoveries and drills that are queued or running."""
    return QueuedJob.objects.filter(status__in=IN_QUEUE, payload__pitr_server_id=str(server.pk))


def server_of(database: Database, servers: Collection[PitrServer]) -> PitrServer | None:
    """Return the server at the database's address. The system identifier would also match a clone."""
    addresses = addresses_of(database) if servers else set()
    own = (one for one in servers if one.database_id == database.pk or addresses & known_addresses(one))
    return next(own, None)


def recorded_server(record: RecoveryRecord) -> PitrServer | None:
    """Return the server that a job recovered from, unless its recovery data has been deleted."""
    servers = PitrServer.objects.select_related("storage", "user")
    return servers.filter(pk=record.server_id).first() if record.server_id else None
