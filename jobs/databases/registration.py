"""Registration of databases, connection tests, and short connections made while a user waits."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.connections.conninfo import conninfo_for, parse_connection, save_connection_error, save_server_facts
from jobs.connections.metadata_database import reject_own_database, run_directly
from jobs.databases import source
from jobs.databases.editing import DatabaseChange
from jobs.databases.memberships import joinable_owners
from jobs.errors import Conflict, NotFound
from jobs.models import Database, MigrationJob, RestoreJob
from jobs.risks.found import FoundRisk
from jobs.runtime import scratch
from jobs.runtime.acceptance import accepted_risks
from jobs.runtime.request_limits import CONNECT_SECONDS, inspection_limit
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.privileges import missing_privileges
from pgbr.postgres.introspect import server
from pgbr.postgres.versions import support_note
from pgbr.util.text import join_first

MAX_LISTED = 5
MAX_SESSION_SECONDS = 60.0
ROLE_WITHOUT_CREATEDB = """
SELECT pg_catalog.quote_ident(rolname) FROM pg_catalog.pg_roles
WHERE rolname = current_user AND NOT (rolsuper OR rolcreatedb)
"""
RECOVERY_LACKS = """
SELECT NOT (rolsuper OR rolreplication), NOT (rolsuper OR rolcreatedb),
    pg_catalog.current_setting('max_slot_wal_keep_size', true) = '-1'
FROM pg_catalog.pg_roles WHERE rolname = session_user
"""


@contextmanager
def interactive_session(conninfo: Conninfo) -> Iterator[Session]:
    """Yield a connection to a user's server, which must not be behind a transaction pooler.

    The connection is cut off after `MAX_SESSION_SECONDS`, because a user is waiting and only a few such
    connections can be open concurrently. Raise `PgToolsError` on failure.
    """
    try:
        with (
            scratch.make_temporary_directory("session") as directory,
            source.source_session(
                conninfo, directory, "pgbr", seconds=MAX_SESSION_SECONDS, connect_seconds=CONNECT_SECONDS
            ) as found,
        ):
            yield found
    except OSError as error:
        raise ConnectionFailed(scratch.error_message(error)) from error


@transaction.atomic
def register(owner: User, name: str, url: str, *, by: User, **tls: str) -> Database:
    """Register a database for `owner`, or set the URL of one that was imported without a URL.

    `tls` accepts sslmode, ca_certificate, client_certificate, client_key, ssh, ssh_key and ssh_host_key.

    Raise `InvalidConninfo` if the URL or the TLS material is unusable. Raise `ServiceError` if the name is
    invalid or taken, or if `by` may not act for `owner`.
    """
    change = DatabaseChange(Database(user=owner), {"name": name, "url": url, **tls}, by=by)
    parse_connection(url, owner=owner, **tls)
    return change.save()


@transaction.atomic
def delete_database(database: Database, *, by: User, accept: Sequence[str] = ()) -> None:
    """Remove a database and its schedules from pgbr. Raise `Conflict`, `Forbidden` or `NotFound`.

    Its backups and their history are kept. Retention belongs to the schedules, so it no longer applies: a
    backup stays until someone deletes it, or until its own expiry date if it has one.
    """
    require_role(by, Role.ADMIN)
    row = visible_to(by, Database.objects.select_for_update().filter(pk=database.pk)).first()
    if row is None:
        raise NotFound(f"There is no database named {database.name!r}.")
    for risk in deletion_risks(row):
        if risk.name not in accept:
            raise Conflict(risk.text)
    record_action(by, "delete", row, **accepted_risks(accept))
    row.delete()


def deletion_risks(database: Database) -> list[FoundRisk]:
    """Return the risk of removing a database through which jobs reach the data that they keep."""
    jobs = (
        RestoreJob.objects.filter(database=database),
        MigrationJob.objects.filter(target_database=database),
    )
    kept: dict[str, UUID] = {}
    for rows in jobs:
        for column in ("kept_name", "temporary_name"):
            kept.update(rows.exclude(**{column: None}).values_list(column, "id"))
    if not kept:
        return []
    listed = join_first([f'"{name}" (job {job_id})' for name, job_id in kept.items()], MAX_LISTED)
    message = f"Without {database.name!r}, pgbr could neither use nor drop this data on its server: {listed}."
    remedy = f"Undo the job, or drop its data on its page or with `{command('undo')} --drop`."
    return [FoundRisk("undo-lost", message, list(kept), remedy=remedy)]


def check_connection(database: Database) -> dict[str, Any]:
    """Connect to a database and return its `ServerFacts` as JSON.

    The extra key `missing_privileges` lists the privileges that a full dump would lack, and `createdb_advice`
    is None unless restores would lack CREATEDB. `recovery_lacks` lists the role attributes and the setting
    that point-in-time recovery would lack, and `other_owners` the owners of objects that the role is not a
    member of but can safely join. `version_note` is None unless the server is too old or too new for some
    jobs. The result or the error is saved in the row. Raise `PgToolsError`, `ServiceError` or `CannotDecrypt`
    with an actionable message.
    """
    try:
        conninfo = conninfo_for(database)
        with inspection_limit.acquire(database.user), interactive_session(conninfo) as connection:
            found = server.inspect_server(connection)
            reject_own_database(conninfo, connection, found, run_directly)
            facts = found.without_settings()
            facts["missing_privileges"] = missing_privileges(connection, DumpFlags())
            facts["createdb_advice"] = None if found.in_recovery else _createdb_advice(connection)
            facts["version_note"] = support_note(found.major) or None
            facts |= _recovery_facts(connection)
    except (PgToolsError, CannotDecrypt) as error:
        save_connection_error(database, str(error))
        raise
    facts["host"], facts["url"] = conninfo.host_label, conninfo.masked()
    server.check_storable(facts)
    save_server_facts(database, facts)
    return facts


def _recovery_facts(connection: Session) -> dict[str, list[str]]:
    with read_only_transaction(connection):
        row = connection.execute(RECOVERY_LACKS).fetchone() or ()
    names = ("REPLICATION", "CREATEDB", "max_slot_wal_keep_size")
    lacks = [name for name, is_lacking in zip(names, row, strict=False) if is_lacking]
    return {"recovery_lacks": lacks, "other_owners": joinable_owners(connection)}


def _createdb_advice(connection: Session) -> str | None:
    with read_only_transaction(connection):
        row = connection.execute(ROLE_WITHOUT_CREATEDB).fetchone()
    if not row:
        return None
    return (
        "Backups do not need CREATEDB, but without it this role cannot restore into a new database or "
        f"replace this one. To grant it, have a PostgreSQL superuser run: ALTER ROLE {row[0]} CREATEDB;"
    )
