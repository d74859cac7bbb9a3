"""Databases as plain settings. `jobs.databases.editing` validates and saves them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import OuterRef, QuerySet, Subquery
from pydantic import BaseModel, Field

from dashboard.resources.base import (
    AcceptUnencrypted,
    Resource,
    Settings,
    current_row,
    given_settings,
    secrets_must_decrypt,
    storable_name,
)
from jobs.access.audit import record_action
from jobs.access.roles import Role, require_all_databases, require_role, token_of, visible_to
from jobs.catalog.backup_queries import annotate_backups
from jobs.catalog.storages import find_default_storage
from jobs.connections.conninfo import (
    last_check_failure,
    server_facts,
    tunnel_key_line,
    usable_conninfo,
)
from jobs.databases import editing
from jobs.databases.lookup import find_database
from jobs.databases.registration import check_connection
from jobs.errors import InvalidValue, NotFound, as_invalid_value
from jobs.models import Database, Storage
from jobs.pitr.setup.connection_changes import delete_database, save_database
from jobs.services import find_storage
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.user_input import read_connection
from pgbr.postgres.client.errors import InvalidConninfo, PgToolsError
from pgbr.util.text import iso_time
from schedules.models import Schedule

# Maps the service's names of settings to the public ones that differ.
LIMIT_NAMES = {
    "max_minutes": "time_limit_minutes",
    "max_rate": "bandwidth_limit_mb",
    "max_parallel": "concurrency_limit",
}
DISCOVERY_NAMES = {"watch": "enabled", "include": "include", "exclude": "exclude", "schedule": "schedule"}
SETTING_NAMES = LIMIT_NAMES | {name: f"discovery.{public}" for name, public in DISCOVERY_NAMES.items()}


class DiscoverySettings(Settings):
    """Auto-discovery of the other databases on the same server."""

    enabled: bool = Field(
        False,
        title="Auto-discovery",
        description="Add new databases on this server within an hour, and report those that disappear.",
    )
    include: list[str] = Field(
        [],
        title="Include databases",
        description="Add only databases that match a case-sensitive pattern, such as shop_*.",
    )
    exclude: list[str] = Field(
        [], title="Exclude databases", description="Skip databases that match a pattern."
    )
    schedule: str = Field(
        "",
        max_length=100,
        title="Schedule to copy",
        description="Each database that is added from now on gets a copy of this schedule, for full backups.",
    )


def _limit(name: str, label: str, description: str) -> Any:
    *_, least, most = editing.LIMITS[name]
    return Field(None, ge=least, le=most, title=label, description=f"{description} Default: no limit.")


class PublicDatabaseSettings(Settings):
    name: str = Field(min_length=1, max_length=100, description="The database's name in pgbr.")
    sslmode: Literal["", "disable", "prefer", "require", "verify-ca", "verify-full"] = Field(
        "",
        title="TLS mode",
        description="The TLS mode. Default: that of the URL, or verify-full with a CA certificate.",
    )
    ca_certificate: str = Field(
        "", title="CA certificate", description="The CA that signed the server's certificate, as PEM."
    )
    client_certificate: str = Field(
        "",
        title="Client certificate",
        description="The client certificate, as PEM. Clearing it also removes the client key.",
    )
    ssh: str = Field(
        "",
        max_length=1000,
        description="The SSH server to tunnel through, as `USER@HOST[:PORT]`. An empty string removes the "
        "tunnel.",
    )
    ssh_host_key: str = Field(
        "",
        max_length=10_000,
        description="The SSH server's fingerprint (`SHA256:...`). A tunnel requires it.",
    )
    storage: str = Field(
        "",
        max_length=100,
        title="Storage",
        description="The storage for backups, unless a schedule has its own.",
    )
    protected: bool = Field(
        False, title="Protected", description="Block all restores and migrations into this database."
    )
    target_only: bool = Field(
        False,
        title="Only a target",
        description="It only receives restores or migrations, so it needs no backups.",
    )
    time_limit_minutes: float | None = _limit(
        "max_minutes", "Time limit (minutes)", "A backup that runs longer is stopped and fails."
    )
    bandwidth_limit_mb: float | None = _limit(
        "max_rate", "Bandwidth limit (MB/s)", "The maximum rate at which a backup reads, in MB per second."
    )
    concurrency_limit: int | None = _limit(
        "max_parallel",
        "Concurrency limit",
        "The maximum number of concurrent dumps on this server, among databases that have a limit.",
    )
    discovery: DiscoverySettings = Field(
        DiscoverySettings.model_construct(), description="Database auto-discovery."
    )


class DatabaseSettings(PublicDatabaseSettings):
    """A connection to a PostgreSQL database, and the limits for its backups."""

    url: str = Field(
        "",
        description="The connection: a postgresql:// URL, a JDBC or .NET string, or a psql command. It is "
        "required for a new database. An empty string keeps the stored URL, or adds a database without one, "
        "like a database that was imported from a storage.",
    )
    client_key: str = Field("", description="The client certificate's private key, as PEM.")
    ssh_key: str = Field(
        "",
        description="The tunnel's private key, without a passphrase. Default: the stored key, or a new one.",
    )
    accept: AcceptUnencrypted = []


class LastBackup(BaseModel):
    id: str
    completed_at: str | None
    size: int | None = Field(description="In bytes.")


class ConnectionStatus(BaseModel):
    ok: bool
    at: str | None
    error: str | None


class DatabaseDetails(PublicDatabaseSettings):
    """A database's settings without its secrets, and its status."""

    id: str
    owner: str
    managed_by: str = Field(description="The configuration file that defines the database, if any.")
    created_at: str
    server: str | None = Field(description="The host, port and database. Null if there is no usable URL.")
    authorized_keys_line: str | None = Field(
        description="The line that lets pgbr open the tunnel, and nothing else. Null without a tunnel."
    )
    server_version: str | None
    size: int | None = Field(description="The size on the server in bytes, as last measured.")
    last_test: ConnectionStatus | None = Field(description="The last connection, by a test or a backup.")
    last_backup: LastBackup | None = Field(description="The successful backup that a restore would use.")


class ConnectionTest(BaseModel):
    """The result of a connection test."""

    ok: bool
    error: str | None
    facts: dict[str, Any] | None = Field(description="The server's version, size and missing privileges.")


class Databases(Resource[Database]):
    kind = "database"
    plural = "databases"
    settings = DatabaseSettings
    secrets = frozenset(editing.SECRETS)
    details = DatabaseDetails
    test_result = ConnectionTest
    kept_if_omitted = frozenset(
        {"protected", "target_only", "storage", "sslmode", *editing.CERTIFICATES, "ssh", "ssh_host_key"}
    )

    def visible(self, user: User) -> QuerySet[Database]:
        return _with_status(visible_to(user, Database.objects.all()))

    def find(self, user: User, name: str) -> Database:
        return current_row(self.visible(user), find_database(user, storable_name(self.kind, name)))

    def read(self, row: Database) -> dict[str, Any]:
        with secrets_must_decrypt():
            secrets = {name: editing.read_secret(row, name) for name in editing.SECRETS}
        return _public_settings(row, _schedule_name(row)) | secrets | {"url": _normal_url(secrets["url"])}

    def describe(self, row: Database) -> dict[str, Any]:
        found: Any = (
            row if hasattr(row, "good_id") else current_row(_with_status(Database.objects.all()), row)
        )
        facts = server_facts(found)
        backup = {"id": str(found.good_id), "completed_at": iso_time(found.good_at), "size": found.good_size}
        return {
            "id": str(found.pk),
            **_public_settings(found, found.watch_schedule_name or ""),
            "owner": found.user.get_username(),
            "managed_by": found.managed_by,
            "created_at": iso_time(found.created_at),
            "server": _server(found),
            "authorized_keys_line": tunnel_key_line(found) or None,
            "server_version": facts.get("version"),
            "size": facts.get("size_bytes"),
            "last_test": _last_test(found),
            "last_backup": backup if found.good_id else None,
        }

    @transaction.atomic
    def create(self, values: Mapping[str, Any], *, by: User) -> Database:
        require_role(by, Role.ADMIN)
        require_all_databases(by, "add databases")  # Refuse before reporting invalid settings.
        given = given_settings(self.settings, values)
        if "url" not in given:
            raise InvalidValue("url", "This setting is required.")
        return self._save(Database(user=by), given, by)

    @transaction.atomic
    def update(self, row: Database, changes: Mapping[str, Any], *, by: User) -> Database:
        require_role(by, Role.ADMIN)
        row = current_row(visible_to(by, Database.objects.select_for_update(no_key=True)), row)
        return self._save(row, given_settings(self.settings, {"name": row.name, **changes}), by)

    def delete(self, row: Database, *, by: User, accept: Sequence[str] = ()) -> None:
        """Delete the database and its schedules. Its backups are kept, and retention no longer applies."""
        delete_database(row, by=by, accept=accept)

    def test(self, row: Database, *, by: User) -> dict[str, Any]:
        """Connect to the database, save the result and return it. A failed connection does not raise."""
        require_role(by, Role.OPERATOR)
        row = current_row(visible_to(by, Database.objects.all()), row)
        try:
            result: dict[str, Any] = {"ok": True, "error": None, "facts": check_connection(row)}
        except (PgToolsError, CannotDecrypt) as error:
            result = {"ok": False, "error": str(error), "facts": None}
        record_action(by, "test", row)
        return result

    def _save(self, row: Database, given: dict[str, Any], by: User) -> Database:
        try:
            values = _service_settings(row, given)
        except InvalidValue:
            editing.require_full_access(by)  # The error could reveal other objects, or the stored URL.
            raise
        may_reuse = token_of(by) is None or bool(values.get("url"))
        try:
            change = editing.DatabaseChange(
                row, values, by=by, may_reuse_password=may_reuse, default_storage=find_default_storage()
            )
            row = save_database(change)
        except InvalidValue as error:
            error.field = SETTING_NAMES.get(error.field, error.field)
            raise
        return current_row(self.visible(by), row)


def _with_status(rows: QuerySet[Database]) -> QuerySet[Database]:
    template = Schedule.objects.filter(pk=OuterRef("watch_schedule_id"), user_id=OuterRef("user_id"))
    rows = annotate_backups(rows.select_related("user", "storage"))
    return rows.annotate(watch_schedule_name=Subquery(template.values("name")))


def _schedule_name(row: Database) -> str:
    """Return the name of the schedule that auto-discovery copies, or "" if there is none (any more)."""
    if row.watch_schedule_id is None:
        return ""
    template = Schedule.objects.filter(pk=row.watch_schedule_id, user_id=row.user_id)
    return template.values_list("name", flat=True).first() or ""


def _public_settings(row: Database, schedule: str) -> dict[str, Any]:
    found = editing.public_settings(row)
    found.update(storage=row.storage.name if row.storage else "", schedule=schedule)
    discovery = {public: found.pop(name) for name, public in DISCOVERY_NAMES.items()}
    limits = {public: found.pop(name) for name, public in LIMIT_NAMES.items()}
    return found | limits | {"discovery": discovery}


def _service_settings(row: Database, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return public settings as `DatabaseChange` takes them. Raise `InvalidValue` for a URL or a name."""
    own_names = {public: name for name, public in LIMIT_NAMES.items()}
    values = {own_names.get(name, name): value for name, value in given.items()}
    if values.get("url"):
        values["url"] = _read_url(row, values["url"])
    if "storage" in values:
        values["storage"] = _storage(row, values["storage"])
    if discovery := values.pop("discovery", None):
        values |= {name: discovery[public] for name, public in DISCOVERY_NAMES.items()}
        values["schedule"] = _schedule_id(row, values["schedule"])
    return values


def _normal_url(text: str) -> str:
    with suppress(InvalidConninfo):
        return read_connection(text).url
    return text


def _read_url(row: Database, text: str) -> str:
    """Return a connection string as a URL, which is the stored one if both have the same normal form."""
    with suppress(CannotDecrypt):
        if _normal_url(stored := editing.read_secret(row, "url")) == _normal_url(text):
            return stored
    try:
        return read_connection(text).url
    except InvalidConninfo as error:
        raise InvalidValue("url", str(error)) from None


def _storage(row: Database, name: str) -> Storage | None:
    if row.storage and row.storage.name == name:  # An instance-wide storage can have a namesake.
        return row.storage
    with as_invalid_value("storage", NotFound):
        return find_storage(row, name) if name else None


def _schedule_id(row: Database, name: str) -> str:
    if not name:
        return ""
    found = Schedule.objects.filter(user_id=row.user_id, name=name).values_list("pk", flat=True).first()
    if found is None:
        raise InvalidValue("discovery.schedule", f"There is no schedule named {name!r}. Add it first.")
    return str(found)


def _server(row: Database) -> str | None:
    found = usable_conninfo(row)
    return f"{found.host_label}/{found.dbname}" if found else None


def _last_test(row: Database) -> dict[str, Any] | None:
    if failure := last_check_failure(row):
        return {"ok": False, "at": iso_time(failure.at), "error": failure.reason}
    return {"ok": True, "at": iso_time(row.checked_at), "error": None} if row.checked_at else None


DATABASES = Databases()
