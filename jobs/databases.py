"""Registration and connection tests of databases, shared by the admin and the commands."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

import psycopg
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction

from jobs import scratch
from jobs.crypto import CannotDecrypt
from jobs.models import Database
from jobs.pgtools import server
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed, PgToolsError
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.privileges import missing_privileges
from jobs.processors import source
from jobs.processors.own import directly, refuse_own
from jobs.roles import Role, require
from jobs.secrets import seal
from jobs.services import ServiceError, record
from jobs.targets import conninfo_for, parse, remember_facts, remember_failure
from jobs.waiting import LOGIN_SECONDS, looks

LONGEST_SECONDS = 60.0


def register(owner: User, name: str, url: str, *, by: User, **tls: str) -> Database:
    """Register a database for `owner`, or set the URL of one that was imported without a URL.

    `tls` accepts sslmode, ca_certificate, client_certificate and client_key.

    Raise `InvalidConninfo` if the URL or the TLS material is unusable. Raise `ServiceError` if the name is
    invalid or taken, or if `by` may not act for `owner`.
    """
    require(by, Role.ADMIN)
    if by.pk != owner.pk and not by.is_superuser:
        raise ServiceError("Only a superuser registers databases for somebody else.")
    if not name.strip() or len(name) > 100 or not name.isprintable():
        raise ServiceError("A database needs a name of 1 to 100 printable characters.")
    parse(url, owner=owner, **tls)
    database = _adopted(owner, name.strip()) or Database(user=owner, name=name.strip())
    set_connection(database, url, **tls)
    try:
        with transaction.atomic():
            database.save()
            record(by, "add", database)
    except IntegrityError as error:
        raise ServiceError(f"A database called {name!r} is registered already.") from error
    return database


def _adopted(owner: User, name: str) -> Database | None:
    """Return the owner's imported database of that name that has no URL yet, or None."""
    return Database.objects.filter(user=owner, name=name, sealed_url="").first()


def set_connection(database: Database, url: str, **tls: str) -> None:
    """Set the URL and TLS material on `database`, without saving it.

    Validate them with `jobs.targets.parse` first. As in libpq, the port defaults to 5432.
    """
    database.sealed_url = seal(url.strip())
    database.sslmode = tls.get("sslmode", "")
    database.ca_certificate = tls.get("ca_certificate", "").strip()
    database.client_certificate = tls.get("client_certificate", "").strip()
    database.sealed_client_key = seal(tls.get("client_key", "").strip())


@contextmanager
def session(conninfo: Conninfo) -> Iterator[psycopg.Connection[tuple[object, ...]]]:
    """Yield a connection to a user's server, which must not be behind a transaction pooler.

    The connection is cut off after `LONGEST_SECONDS`, because a user is waiting and only a few such
    connections can be open concurrently. Raise `PgToolsError` on failure.
    """
    try:
        with (
            scratch.folder("session") as folder,
            source.session(
                conninfo, folder, "pgbr", seconds=LONGEST_SECONDS, patience=LOGIN_SECONDS
            ) as found,
        ):
            yield found
    except OSError as error:
        raise ConnectionFailed(scratch.trouble(error)) from error


def check(database: Database) -> dict[str, Any]:
    """Connect to a database and return its `ServerFacts` as JSON.

    The extra key `missing_privileges` lists the privileges that a full dump would lack. The result or the
    error is saved in the row. Raise `PgToolsError`, `ServiceError` or `CannotDecrypt` with an actionable
    message.
    """
    try:
        conninfo = conninfo_for(database)
        with looks.turn(database.user), session(conninfo) as connection:
            found = server.inspect(connection)
            refuse_own(conninfo, connection, found, directly)
            facts = asdict(found)
            facts["missing_privileges"] = missing_privileges(connection, DumpFlags())
    except (PgToolsError, CannotDecrypt) as error:
        remember_failure(database, str(error))
        raise
    facts["host"], facts["url"] = conninfo.host_label, conninfo.masked()
    server.check_keepable(facts)
    remember_facts(database, facts)
    return facts
