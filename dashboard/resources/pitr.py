"""Point-in-time recovery as plain settings, for configuration files. A worker runs the pre-flight check."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet
from pydantic import Field, create_model

from dashboard.resources.base import AcceptUnencrypted, Resource, Settings, fields_of, parse_settings
from jobs.access.names import refuse_url_as_name
from jobs.errors import Conflict, InvalidValue, as_invalid_value
from jobs.models import Database
from jobs.models.pitr import PitrServer
from jobs.pitr.servers import find_server, require_superuser, server_for
from jobs.pitr.setup.connection_changes import connect_through, disable_on_commit
from jobs.pitr.setup.options import SETTINGS, PitrSettings, default_storage_for, find_allowed_storage
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.text import exact_size, parse_bytes
from schedules.encryption import has_encrypted_dumps
from schedules.pitr_schedules import enable_pitr


class _ConvertedSettings(Settings):
    """The settings that have another form in `PitrSettings`. That class declares the others."""

    name: str = Field(min_length=1, max_length=100, description="The server's name in pgbr.")
    database: str = Field(
        "", max_length=100, description="The database to connect through. Default: the one with this name."
    )
    storage: str = Field(
        "",
        max_length=100,
        title="Storage",
        description="An instance-wide or pgbr superuser's storage. It cannot be changed while enabled. "
        "Default: the database's storage.",
    )
    second_storage: str = Field(
        "",
        max_length=100,
        title="Second storage",
        description="A storage that gets a copy of base backups and WAL.",
    )
    accept: AcceptUnencrypted = []
    max_retained_wal: str | int = Field(
        exact_size(PitrSettings.max_retained_bytes),
        title="Limit on retained WAL",
        description="If the slot keeps more WAL than this on the server, pgbr drops it, which ends the "
        "recovery window.",
    )
    recovery_settings: dict[str, str] = Field(
        {}, description="PostgreSQL settings for the temporary server, such as `shared_preload_libraries`."
    )


PitrServerSettings = create_model("PitrServerSettings", __base__=_ConvertedSettings, **fields_of(SETTINGS))
SAME_NAMES = {*SETTINGS, "recovery_settings"}


class PitrServers(Resource[PitrServer]):
    kind = "server"
    plural = "pitr"
    settings = details = PitrServerSettings
    secrets = frozenset[str]()
    kept_if_omitted = frozenset({"keep_days", "second_storage", "incremental_cron", "max_retained_wal"})

    def visible(self, user: User) -> QuerySet[PitrServer]:
        """Return the enabled servers. A disabled one is stored data, not configuration."""
        rows = PitrServer.objects.filter(enabled=True).select_related("database", "storage")
        return rows if user.is_superuser else rows.none()

    def find(self, user: User, name: str) -> PitrServer:
        return find_server(name, user)

    def read(self, row: PitrServer) -> dict[str, Any]:
        database = row.database
        is_default = database is not None and default_storage_for(database) == row.storage
        return {name: getattr(row, name) for name in sorted(SAME_NAMES)} | {
            "name": row.name,
            "database": database.name if database and database.name != row.name else "",
            "storage": "" if is_default else row.storage.name,
            "second_storage": row.second_storage.name if row.second_storage else "",
            "max_retained_wal": exact_size(row.max_retained_bytes),
        }

    def describe(self, row: PitrServer) -> dict[str, Any]:
        return {"id": str(row.pk), **self.read(row), "managed_by": row.managed_by}

    @transaction.atomic
    def create(self, values: Mapping[str, Any], *, by: User) -> PitrServer:
        require_superuser(by)
        given = parse_settings(PitrServerSettings, values)
        refuse_url_as_name(given.name)
        if given.name != given.name.strip() or not given.name.isprintable():
            raise InvalidValue("name", "Use printable characters, without spaces at the start or end.")
        database = _database(given, by)
        if (other := server_for(database)) and other.enabled:
            raise Conflict(
                f"The server of {database.name} already has point-in-time recovery, under the name "
                f"{other.name!r} and the user {other.user.get_username()}. It covers all its databases."
            )
        if self.visible(by).filter(name=given.name).exists():
            raise Conflict("Another user's server has this name. Choose another name.")
        return _enable(database, given, by)

    @transaction.atomic
    def update(self, row: PitrServer, changes: Mapping[str, Any], *, by: User) -> PitrServer:
        require_superuser(by)
        given = parse_settings(PitrServerSettings, {**self.read(row), **changes})
        database = _database(given, by)
        if database.pk != row.database_id:
            connect_through(row, database, by=by)
        return _enable(database, given, by)

    def avoids_encryption(self, row: PitrServer) -> bool:
        is_readable = row.storage is not None and not row.storage.seal_to
        return is_readable and row.database is not None and has_encrypted_dumps(row.database)

    def delete(self, row: PitrServer, *, by: User) -> None:
        """Disable the server. What is stored stays recoverable."""
        disable_on_commit(row, by=by)


def _database(given: _ConvertedSettings, by: User) -> Database:
    name = given.database or given.name
    found = Database.objects.filter(user=by, name=name).first()
    if found is None:
        raise InvalidValue("database", f"There is no database named {name!r}. Name one on the server.")
    return found


def _enable(database: Database, given: _ConvertedSettings, by: User) -> PitrServer:
    """Save the given settings. A server that pgbr already knows keeps the others."""
    values = given.model_dump(include=SAME_NAMES & given.model_fields_set)
    values["storage"] = find_allowed_storage(given.storage, by) if given.storage else None
    if "second_storage" in given.model_fields_set:
        name = given.second_storage
        values["second_storage"] = find_allowed_storage(name, by, "second_storage") if name else None
    if "max_retained_wal" in given.model_fields_set:
        with as_invalid_value("max_retained_wal", ValueError):
            values["max_retained_bytes"] = parse_bytes(str(given.max_retained_wal))
    settings = replace(PitrSettings.defaults_for(server_for(database)), **values)
    try:
        return enable_pitr(database, settings, by=by, connect=False, name=given.name, accept=given.accept)
    except InvalidConninfo as error:
        raise InvalidValue("database", str(error)) from None
    except InvalidValue as error:
        raise InvalidValue(error.field.replace("_bytes", "_wal"), str(error)) from None


PITR = PitrServers()
