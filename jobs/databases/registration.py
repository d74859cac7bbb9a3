"""Registration of databases, connection tests, and short connections made while a user waits."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction

from jobs.audit import record_action
from jobs.crypto.fernet import CannotDecrypt
from jobs.databases import source
from jobs.databases.conninfo import (
    conninfo_for,
    encrypt_url,
    parse_connection,
    parse_ssh,
    save_connection_error,
    save_server_facts,
)
from jobs.databases.metadata_database import reject_own_database, run_directly
from jobs.errors import NotFound, ServiceError
from jobs.host import scratch
from jobs.models import Database
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.connection.session import Session
from jobs.pgtools.connection.tls import without_private_keys
from jobs.pgtools.dump.flags import DumpFlags
from jobs.pgtools.dump.privileges import missing_privileges
from jobs.pgtools.errors import ConnectionFailed, PgToolsError
from jobs.pgtools.introspect import server
from jobs.processors.request_limits import CONNECT_SECONDS, inspection_limit
from jobs.roles import Role, require_all_databases, require_role, visible_to
from jobs.secrets import encrypt

MAX_SESSION_SECONDS = 60.0


@contextmanager
def interactive_session(conninfo: Conninfo) -> Iterator[Session]:
    """Yield a connection to a user's server, which must not be behind a transaction pooler.

    The connection is cut off after `MAX_SESSION_SECONDS`, because a user is waiting and only a few such
    connections can be open concurrently. Raise `PgToolsError` on failure.
    """
    try:
        with (
            scratch.temporary_folder("session") as folder,
            source.source_session(
                conninfo, folder, "pgbr", seconds=MAX_SESSION_SECONDS, connect_seconds=CONNECT_SECONDS
            ) as found,
        ):
            yield found
    except OSError as error:
        raise ConnectionFailed(scratch.error_message(error)) from error


def register(owner: User, name: str, url: str, *, by: User, **tls: str) -> Database:
    """Register a database for `owner`, or set the URL of one that was imported without a URL.

    `tls` accepts sslmode, ca_certificate, client_certificate, client_key, ssh, ssh_key and ssh_host_key.

    Raise `InvalidConninfo` if the URL or the TLS material is unusable. Raise `ServiceError` if the name is
    invalid or taken, or if `by` may not act for `owner`.
    """
    require_role(by, Role.ADMIN)
    require_all_databases(by, "add databases")
    if by.pk != owner.pk and not by.is_superuser:
        raise ServiceError("Only a superuser can add a database for another user.")
    if not name.strip() or len(name) > 100 or not name.isprintable():
        raise ServiceError("A database needs a name of 1 to 100 printable characters.")
    parse_connection(url, owner=owner, **tls)
    imported = Database.objects.filter(user=owner, name=name.strip(), sealed_url="").first()
    database = imported or Database(user=owner, name=name.strip())
    set_connection(database, url, **tls)
    try:
        with transaction.atomic():
            database.save()
            record_action(by, "add", database)
    except IntegrityError as error:
        raise ServiceError(f"A database named {name!r} already exists. Choose another name.") from error
    return database


@transaction.atomic
def delete_database(database: Database, *, by: User) -> None:
    """Remove a database and its schedules from pgbr. Raise `Forbidden` or `NotFound`.

    Its backups and their history are kept. Retention belongs to the schedules, so it no longer applies: a
    backup stays until someone deletes it, or until its own expiry date if it has one.
    """
    require_role(by, Role.ADMIN)
    row = visible_to(by, Database.objects.select_for_update().filter(pk=database.pk)).first()
    if row is None:
        raise NotFound(f"There is no database named {database.name!r}.")
    record_action(by, "delete", row)
    row.delete()


def set_connection(database: Database, url: str, **tls: str) -> None:
    """Set the URL, TLS material and SSH settings on `database`, without saving it.

    Validate them with `jobs.databases.conninfo.parse_connection` first. As in libpq, the port defaults to
    5432. Certificates are stored unencrypted, so a private key among them is removed.

    Without any SSH argument the tunnel stays, because the same URL means another server without it. `ssh=""`
    removes it.
    """
    if tls.keys() & {"ssh", "ssh_key", "ssh_host_key"}:
        login = parse_ssh(tls.get("ssh", ""), tls.get("ssh_key", ""), tls.get("ssh_host_key", ""))
        database.ssh, database.ssh_host_key = (str(login.address), login.host_key) if login else ("", "")
        database.sealed_ssh_key = encrypt(login.private_key if login else "")
    database.sealed_url = encrypt_url(url, has_tunnel=bool(database.ssh))
    database.sslmode = tls.get("sslmode", "")
    database.ca_certificate = without_private_keys(tls.get("ca_certificate", ""))
    database.client_certificate = without_private_keys(tls.get("client_certificate", ""))
    database.sealed_client_key = encrypt(tls.get("client_key", "").strip())


def check_connection(database: Database) -> dict[str, Any]:
    """Connect to a database and return its `ServerFacts` as JSON.

    The extra key `missing_privileges` lists the privileges that a full dump would lack. The result or the
    error is saved in the row. Raise `PgToolsError`, `ServiceError` or `CannotDecrypt` with an actionable
    message.
    """
    try:
        conninfo = conninfo_for(database)
        with inspection_limit.acquire(database.user), interactive_session(conninfo) as connection:
            found = server.inspect_server(connection)
            reject_own_database(conninfo, connection, found, run_directly)
            facts = asdict(found)
            facts["missing_privileges"] = missing_privileges(connection, DumpFlags())
    except (PgToolsError, CannotDecrypt) as error:
        save_connection_error(database, str(error))
        raise
    facts["host"], facts["url"] = conninfo.host_label, conninfo.masked()
    server.check_storable(facts)
    save_server_facts(database, facts)
    return facts
