"""Discovery of the other databases on a registered database's server, and their registration."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.utils import Error

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role, visible_to
from jobs.connections.conninfo import conninfo_for, encrypt_url, usable_conninfo
from jobs.databases.editing import unique_name
from jobs.databases.registration import interactive_session
from jobs.errors import NotFound, ServiceError
from jobs.metadata.sql import fetch_rows
from jobs.models import Database, MigrationJob, RestoreJob
from jobs.runtime.request_limits import inspection_limit
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.url import parse_url
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.introspect.databases import ListedDatabase, list_databases
from pgbr.postgres.introspect.server import system_identifier

LOCK_KEY = 0x70676272_00000000  # "pgbr" in ASCII. The user id is added to it.
MAX_REGISTRATIONS = 500
INHERITED_COLUMNS = (
    "ssh", "ssh_host_key", "sealed_ssh_key",
    "sslmode", "ca_certificate", "client_certificate", "sealed_client_key", "protected", "storage_id",
    "max_duration", "bandwidth_limit", "max_parallel",
)  # fmt: skip
PREVIOUS_DATABASE_REASON = "This is the previous database of a restore or migration, kept for Undo."
TEMPORARY_DATABASE_REASON = "This is the temporary database of a restore or migration."
# The databases that managed services keep for themselves. A role that owns one of them can still add it.
PROVIDER_DATABASES = {
    "rdsadmin": "Amazon RDS",
    "cloudsqladmin": "Cloud SQL",
    "alloydbadmin": "AlloyDB",
    "alloydbmetadata": "AlloyDB",
    "azure_maintenance": "Azure",
    "azure_sys": "Azure",
    "_aiven": "Aiven",
    "_dodb": "DigitalOcean",
    "_supabase": "Supabase",
}
OWN_IDENTITY_SQL = (
    "SELECT current_database() AS name, (SELECT system_identifier::text FROM pg_control_system()) AS server"
)


@dataclass(frozen=True)
class DiscoveredDatabase:
    """A database that discovery found on a registered database's server and that accepts connections.

    `size` is in bytes, or None if the role may not query it. `registered_as` is its name in pgbr, if it has
    one. `reason` says why it cannot be used, and is "" if it can.
    """

    name: str
    size: int | None
    registered_as: str | None
    reason: str

    @property
    def free(self) -> bool:
        return self.registered_as is None and not self.reason


@dataclass(frozen=True)
class ServerListing:
    """The databases that a server listed, and its system identifier ("" if it is unavailable)."""

    listed: Sequence[ListedDatabase]
    identifier: str


def discover(database: Database, *, by: User) -> list[DiscoveredDatabase]:
    """List the databases on the server of `database`, without changing anything.

    The time limits of a connection test apply. Raise `PgToolsError`, `ServiceError` or `CannotDecrypt` with
    an actionable message.
    """
    _require_access(database, by)
    conninfo = conninfo_for(database)
    with inspection_limit.acquire(by):
        listing = fetch_listing(conninfo)
    return classify_databases(database, conninfo, listing)


def fetch_listing(conninfo: Conninfo) -> ServerListing:
    """Query a server for its databases without using the metadata database. Raise `PgToolsError`."""
    with interactive_session(conninfo) as connection:
        return ServerListing(list_databases(connection), system_identifier(connection))


def classify_databases(
    database: Database, conninfo: Conninfo, listing: ServerListing
) -> list[DiscoveredDatabase]:
    """Return the listed databases that accept connections, with their registration status."""
    known = registered_names(database.user, conninfo)
    listed = [entry for entry in listing.listed if not entry.closed]
    reserved = _restore_databases([entry.name for entry in listed])
    return [
        DiscoveredDatabase(
            entry.name,
            entry.size,
            known.get(entry.name),
            reserved.get(entry.name) or _unusable_reason(entry, conninfo),
        )
        for entry in listed
    ]


def registered_names(owner: User, conninfo: Conninfo) -> dict[str, str]:
    """Return a user's registered databases on one server, as {name on the server: name in pgbr}."""
    return {name: rows[0].name for name, rows in registrations(owner, conninfo).items()}


def registrations(owner: User, conninfo: Conninfo) -> dict[str, list[Database]]:
    """Return a user's entries for each database on one server, oldest first, by its name on the server."""
    known: dict[str, list[Database]] = {}
    for row in Database.objects.filter(user_id=owner.pk).select_related("user").order_by("created_at"):
        other = usable_conninfo(row)
        if other and other.server == conninfo.server:
            known.setdefault(other.dbname, []).append(row)
    return known


def own_database_name(listing: ServerListing) -> str | None:
    """Return the name of the metadata database if it may be on the listed server, or None.

    If either server's system identifier is unknown, they are assumed to be the same server.
    """
    own = _own_identity()
    is_other_server = listing.identifier and own["server"] and listing.identifier != own["server"]
    return None if is_other_server else str(own["name"])


@transaction.atomic
def register_discovered(database: Database, names: Iterable[str], *, by: User) -> list[Database]:
    """Register the named databases on the server of `database`, and return the new rows.

    They inherit its credentials, TLS material, tunnel, storage and limits. Databases that are already
    registered are skipped.

    Raise `ServiceError`, `CannotDecrypt`, or `InvalidConninfo` for a name that a URL cannot express.
    """
    _require_access(database, by)
    unique_names = list(dict.fromkeys(names))
    if not 0 < len(unique_names) <= MAX_REGISTRATIONS:
        raise ServiceError(f"Select 1 to {MAX_REGISTRATIONS} databases to add, not {len(unique_names)}.")
    registrar = Registrar(database, by)
    rows = [registrar.add(name) for name in unique_names]
    return [row for row in rows if row is not None]


class Registrar:
    """A helper that registers other databases on a registered database's server.

    Use it inside a transaction. It holds a per-user advisory lock until that transaction ends, because a
    concurrent discovery on the same server could create the same rows.
    """

    def __init__(self, database: Database, by: User) -> None:
        owner = database.user_id
        fetch_rows("SELECT pg_advisory_xact_lock(%(key)s)", {"key": LOCK_KEY + owner})
        self._database, self._by = database, by
        self._conninfo = conninfo_for(database)
        self._known = registered_names(database.user, self._conninfo)
        self._taken = set(Database.objects.filter(user_id=owner).values_list("name", flat=True))

    def add(self, name: str, **detail: Any) -> Database | None:
        """Register one database and return its row, or None if it is already registered.

        Raise `ServiceError` or `InvalidConninfo`.
        """
        if name in self._known:
            return None
        parent = self._database
        row = Database(
            user=parent.user,
            name=unique_name(f"{parent.name}-{name}", self._taken),
            sealed_url=encrypt_url(_url_for(self._conninfo, name), has_tunnel=bool(parent.ssh)),
            **{column: getattr(parent, column) for column in INHERITED_COLUMNS},
        )
        try:
            with transaction.atomic():
                row.save(force_insert=True)
        except IntegrityError as error:
            raise ServiceError(f"A database named {row.name!r} was just added. Try again.") from error
        self._taken.add(row.name)
        record_action(self._by, "add", row, discovered_through=parent.name, **detail)
        return row


def _url_for(conninfo: Conninfo, name: str) -> str:
    url = conninfo.replace_database(name).url()
    if parse_url(url, trusted=conninfo.trusted)["dbname"] != name:
        raise InvalidConninfo(f'The database name "{name}" cannot be used in a URL.')
    return url


def _unusable_reason(entry: ListedDatabase, conninfo: Conninfo) -> str:
    if (provider := PROVIDER_DATABASES.get(entry.name)) and not entry.owned:
        return f"This is an internal database of {provider}. If it is yours, add it with its own URL."
    if not entry.readable:
        return "The name is not valid UTF-8, so it cannot be used in a URL."
    try:
        _url_for(conninfo, entry.name)
    except InvalidConninfo as error:
        return str(error)
    return "" if entry.may_connect else f'The role "{conninfo.user}" lacks the CONNECT privilege.'


def _restore_databases(names: list[str]) -> dict[str, str]:
    """Map the temporary and previous databases among `names` to the reason for skipping them.

    Restores and migrations create or keep these databases, and drop them later. Their names contain an id or
    a timestamp, so they cannot be confused with databases on another server.
    """
    found: dict[str, str] = {}
    for model in (RestoreJob, MigrationJob):
        kept = model.objects.filter(kept_name__in=names).values_list("kept_name", flat=True)
        rows = model.objects.filter(temporary_name__in=names).values_list("temporary_name", flat=True)
        found |= {str(name): PREVIOUS_DATABASE_REASON for name in kept}
        found |= {str(name): TEMPORARY_DATABASE_REASON for name in rows}
    return found


def _require_access(database: Database, by: User) -> None:
    require_role(by, Role.ADMIN)
    require_all_databases(by, "discover databases")
    if not visible_to(by, Database.objects.filter(id=database.id)).exists():
        raise NotFound(f"There is no database named {database.name!r}.")


def _own_identity() -> dict[str, Any]:
    try:
        with transaction.atomic():
            return fetch_rows(OWN_IDENTITY_SQL, {})[0]
    except Error:
        return fetch_rows("SELECT current_database() AS name, '' AS server", {})[0]
