"""Databases that lost point-in-time recovery because their URL was changed to another server.

The server that a database has left lists it in `moved_databases`. The loss is reported until the database is
on an enabled server again, or a superuser dismisses it. Nothing here uses the network.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import diff_fields, record_action
from jobs.models import BackupJob, Database
from jobs.models.history import BASE_BACKUPS
from jobs.models.pitr import PitrServer
from jobs.pitr.servers import databases_on, free_name, require_superuser, server_for
from jobs.runtime.finding import Finding
from pgbr.invocation import command
from pgbr.util.text import format_names


@transaction.atomic
def record_move(server: PitrServer, database: Database) -> None:
    """Record that a database has left a server."""
    forget_moves([database])
    for row in PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk):
        row.moved_databases = [*row.moved_databases, str(database.pk)]
        row.save(update_fields=["moved_databases"])


@transaction.atomic
def forget_moves(databases: Collection[Database]) -> None:
    ids = [str(each.pk) for each in databases]
    for row in PitrServer.objects.select_for_update(no_key=True).filter(moved_databases__has_any_keys=ids):
        row.moved_databases = [each for each in row.moved_databases if each not in ids]
        row.save(update_fields=["moved_databases"])


def forget_arrivals(server: PitrServer) -> None:
    """Forget the moves to a server that is about to be disabled, which would otherwise be reported again."""
    forget_moves(databases_on(server))


def rename_after(server: PitrServer, database: Database, by: User) -> None:
    """Name a locked server after a database that is still on it."""
    old = server.name
    server.name = free_name(database.name)
    server.save(update_fields=["name"])
    BackupJob.objects.filter(BASE_BACKUPS, database_name=old).update(database_name=server.name)
    record_action(by, "change", server, **diff_fields({"name": old}, {"name": server.name}, shown=["name"]))


def unprotected_databases(server: PitrServer) -> list[Database]:
    """Return the databases that have left a server and are on no enabled one, ordered by name."""
    if not server.moved_databases:
        return []
    rows = Database.objects.filter(pk__in=server.moved_databases).select_related("user")
    return [each for each in rows if not _is_protected(each)]


def server_left_by(database: Database) -> PitrServer | None:
    """Return the server that a database has left, if it has been without point-in-time recovery since."""
    server = PitrServer.objects.filter(moved_databases__has_key=str(database.pk)).first()
    return None if server is None or _is_protected(database) else server


@transaction.atomic
def dismiss(database: Database, *, by: User) -> PitrServer | None:
    """Stop reporting a database's loss, and return the server that it has left, if it was reported."""
    require_superuser(by)
    if server := server_left_by(database):
        forget_moves([database])
        record_action(by, "change", server, dismissed=database.name)
        server.refresh_from_db()
    return server


def dismiss_named(name: str, *, by: User) -> PitrServer | None:
    """Call `dismiss` for the user's database with this name or, if they have none, for other users'."""
    require_superuser(by)
    named = list(Database.objects.filter(name=name).select_related("user")) if name.isprintable() else []
    own = [each for each in named if each.user_id == by.pk]
    return next(filter(None, [dismiss(each, by=by) for each in own or named]), None)


def describe_loss(server: PitrServer, databases: Collection[Database]) -> tuple[str, str]:
    """Return the sentences that say which databases have left a server, and those that say what to do."""
    names = [each.name for each in databases]
    subject = "database {} has" if len(names) == 1 else "databases {} have"
    detail = (
        f"The {subject.format(format_names(names))} lost point-in-time recovery, because the URL now leads "
        f"to another server. The windows of {server.name} have only the data at {server.address}."
    )
    name = shlex.quote(names[0])
    remedy = f"Enable it for the new server with `{command('pitr enable')} {name}`."
    if PitrServer.objects.filter(name=names[0], enabled=True).exists():  # The command would disable that one.
        return detail, f"{remedy} To go without, click Dismiss on the page of `{names[0]}`."
    return detail, f"{remedy} To go without, run `{command('pitr disable')} {name}`."


def check_other_server(
    server: PitrServer, target: Database, name: str, identifier: str, *, has_data: bool
) -> Iterator[Finding]:
    """Warn if a recovery writes to another server than the one that it recovers.

    `name` is the database on the server of `target`, and `identifier` that server's system identifier or "".
    """
    is_other_cluster = "" not in (identifier, server.system_identifier) and (
        identifier != server.system_identifier
    )
    if not is_other_cluster and target in databases_on(server):
        return
    origin = f"The data comes from the server {server.name}"
    if server.address:
        origin += f" at {server.address}"
    if server.is_standby and identifier == server.system_identifier:
        yield Finding(
            "warn",
            f'"{name}" is on the primary of {server.name}, or on a copy of it',
            f"{origin}, which is a standby. It has none of the changes that were made only on a copy.",
        )
    elif has_data:
        yield Finding(
            "warn",
            f'"{name}" is on another server, and its data can be replaced with that of {server.name}',
            f"{origin}. It has none of the changes that were made on the server of {target.name}.",
            "If the database has moved, recover its new server, or recover into a new database with `--as`.",
        )
    else:
        yield Finding("warn", f'"{name}" is on another server than the one being recovered', f"{origin}.")


def _is_protected(database: Database) -> bool:
    server = server_for(database)
    return server is not None and server.enabled
