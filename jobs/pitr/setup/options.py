"""The settings of point-in-time recovery for one server, and their validation."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q, QuerySet

from jobs.access.audit import diff_fields, record_action
from jobs.catalog.storages import SET_DEFAULT, optional_default_storage
from jobs.errors import InvalidValue
from jobs.models import Database, Storage
from jobs.models.pitr import (
    DEFAULT_BASE_BACKUP_CRON,
    DEFAULT_DRILL_CRON,
    DEFAULT_INCREMENTAL_CRON,
    DEFAULT_KEEP_DAYS,
    DEFAULT_MAX_RETAINED_BYTES,
    DEFAULT_UPLOAD_SECONDS,
    PitrServer,
)
from jobs.pitr.recovery.settings import validate_recovery_settings
from jobs.pitr.servers import lock_server, require_superuser
from jobs.pitr.wal.upload_interval import MAX_UPLOAD_SECONDS
from pgbr.util.declared import declared_settings, setting

STORAGE_ADVICE = f"Add a storage and select it for the database or its recovery data, or {SET_DEFAULT}."
MAX_KEEP_DAYS = 3650
# An idle server's slot retains up to a few segments, so a lower limit would drop it again and again.
MIN_RETAINED_BYTES, MAX_RETAINED_BYTES = 64 * 10**6, 10**15


@dataclass(frozen=True)
class PitrSettings:
    """The user's settings. The fields are those of `PitrServer`.

    Without a `storage`, a server keeps the one it has, and a new server gets `default_storage_for` its
    database. An empty `drill_cron` or `incremental_cron` turns that schedule off. `recovery_settings` are
    PostgreSQL settings for the temporary server.
    """

    keep_days: int = setting(
        DEFAULT_KEEP_DAYS,
        "Retention in days",
        "The days that stay recoverable. Older base backups and WAL are deleted.",
        limits=(1, MAX_KEEP_DAYS),
    )
    storage: Storage | None = None
    base_backup_cron: str = setting(
        DEFAULT_BASE_BACKUP_CRON,
        "Base backup schedule",
        "When to take full base backups, as a cron expression.",
    )
    drill_cron: str = setting(
        DEFAULT_DRILL_CRON,
        "Drill schedule",
        "When to test a recovery, as a cron expression. Empty means never.",
    )
    timezone: str = setting("UTC", "Time zone", "The time zone of the schedules, such as Europe/Berlin.")
    allow_unlimited_wal: bool = setting(
        False,
        "Allow unlimited WAL",
        "Accept an unlimited max_slot_wal_keep_size, which can fill the server's disk while pgbr is down.",
    )
    max_retained_bytes: int = DEFAULT_MAX_RETAINED_BYTES
    recovery_settings: dict[str, str] = field(default_factory=dict)
    incremental_cron: str = setting(
        DEFAULT_INCREMENTAL_CRON,
        "Incremental backup schedule",
        "When to take incremental base backups, which need PostgreSQL 17.12, 18.7 or later with "
        "summarize_wal on. Empty means never.",
    )
    upload_seconds: int = setting(
        DEFAULT_UPLOAD_SECONDS,
        "Upload interval in seconds",
        "The seconds between uploads of new WAL. A longer interval costs fewer requests and can lose more "
        "commits.",
        limits=(1, MAX_UPLOAD_SECONDS),
    )
    second_storage: Storage | None = None

    @classmethod
    def of(cls, server: PitrServer) -> PitrSettings:
        return cls(**{each.name: getattr(server, each.name) for each in fields(cls)})

    @classmethod
    def defaults_for(cls, server: PitrServer | None) -> PitrSettings:
        """Return the values of omitted settings. A shorter default retention must not delete stored WAL."""
        if server is None or server.is_being_deleted:
            return cls()
        return cls.of(server) if server.enabled else replace(cls.of(server), allow_unlimited_wal=False)

    def columns(self) -> dict[str, Any]:
        """Return the values by field name, without `storage` if it is None."""
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        return {name: value for name, value in values.items() if name != "storage" or value is not None}

    def validate(self) -> None:
        """Raise `InvalidValue`. The cron expressions are checked by `schedules.pitr_schedules`."""
        for name, declared in SETTINGS.items():
            if problem := declared.problem(getattr(self, name)):
                raise InvalidValue(name, f"The value {problem}.")
        if not MIN_RETAINED_BYTES <= self.max_retained_bytes <= MAX_RETAINED_BYTES:
            raise InvalidValue(
                "max_retained_bytes", "The limit on retained WAL must be between 64 MB and 1 PB."
            )
        validate_recovery_settings(self.recovery_settings)
        for name, storage in (("storage", self.storage), ("second_storage", self.second_storage)):
            if storage is not None and not allowed_storages().filter(pk=storage.pk).exists():
                raise InvalidValue(
                    name,
                    f"The storage {storage.name!r} cannot be used, because its owner could read every "
                    "database on the server. Choose an instance-wide storage or a pgbr superuser's.",
                )


SETTINGS = declared_settings(PitrSettings)


def parse_recovery_settings(lines: Iterable[str]) -> dict[str, str]:
    """Return the settings in lines of the form NAME=VALUE, whose value may be in single quotes.

    Raise `InvalidValue`.
    """
    found = {}
    for line in lines:
        name, separator, value = (part.strip() for part in line.partition("="))
        if not (name and separator):
            raise InvalidValue("recovery_settings", f"Write NAME=VALUE instead of {line[:100]!r}.")
        is_quoted = len(value) > 1 and value[0] == value[-1] == "'"
        found[name.lower()] = value[1:-1].replace("''", "'") if is_quoted else value
    return found


def format_recovery_settings(values: Mapping[str, str]) -> list[str]:
    """Return the lines that `parse_recovery_settings` reads."""
    return [f"{name} = " + "'{}'".format(value.replace("'", "''")) for name, value in sorted(values.items())]


@transaction.atomic
def save_recovery_settings(server: PitrServer, values: Mapping[str, str], *, by: User) -> PitrServer:
    """Replace the recovery settings of a server, which may be disabled, and return its current row.

    Raise `Forbidden`, `InvalidValue` or `NotFound`.
    """
    require_superuser(by)
    validate_recovery_settings(values)
    row = lock_server(server)
    old, new = {"recovery_settings": row.recovery_settings}, {"recovery_settings": dict(values)}
    if new != old:
        row.recovery_settings = dict(values)
        row.save(update_fields=["recovery_settings"])
        record_action(by, "change", row, **diff_fields(old, new, shown=old))
    return row


def allowed_storages() -> QuerySet[Storage]:
    """Return the storages that only superusers control."""
    return Storage.objects.filter(Q(user=None) | Q(user__is_superuser=True), wiped_at=None)


def default_storage_for(database: Database) -> Storage | None:
    """Return the storage of the database's backups if it is allowed, otherwise the default one, if any."""
    own = allowed_storages().filter(pk=database.storage_id).first() if database.storage_id else None
    return own or optional_default_storage()


def find_allowed_storage(name: str, by: User, key: str = "storage") -> Storage:
    """Return the allowed storage with this name, preferring the user's own. Raise `InvalidValue`."""
    rows = list(allowed_storages().order_by("name"))
    named = [each for each in rows if each.name == name]
    preferred = _preferred_storage(named, by)
    if preferred is not None:
        return preferred
    known = ", ".join(each.name for each in rows[:10]) or "none"
    reason = "Several pgbr superusers have a" if named else "There is no instance-wide or pgbr superuser's"
    raise InvalidValue(key, f"{reason} storage named {name[:100]!r}. Available: {known}.")


def _preferred_storage(storages: list[Storage], by: User) -> Storage | None:
    """Return the user's own storage, otherwise the instance-wide one, otherwise the only one."""
    own = [each for each in storages if each.user_id == by.pk]
    instance_wide = [each for each in storages if each.user_id is None]
    for candidates in (own, instance_wide, storages):
        if len(candidates) == 1:
            return candidates[0]
    return None
