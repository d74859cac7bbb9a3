"""An account with markup in all text that comes from users, servers, storages or client tools."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User
from django.db import models
from django.db.models.functions import Now

from jobs.models import (
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    Notification,
    RestoreJob,
    Storage,
    WorkerProcess,
)
from jobs.models.activity import TimelineLine
from jobs.risks.found import FoundRisk
from schedules.models import Schedule, SchedulePing, SkippedSlot
from tests.abuse.role_requests import KINDS, OwnedObjects

NAMES = [
    "share", "bytes", "tables", "table", "tables_done", "phase", "rate", "eta", "version", "version_num",
    "owner", "missing_privileges", "failure", "vanished", "problems", "databases", "put", "get", "error",
    "known", "lost", "strays", "deleted", "count", "first", "changed", "values", "database",
    "client_version", "format", "in_words", "sealed", "fingerprint", "kinds", "level",
]  # fmt: skip

MARK = "x9x"
# Tries to break out of HTML text, attributes, scripts and URLs. It also contains a right-to-left override, a
# terminal escape sequence and line separators.
TEXT = f"{MARK}'\"><script>{MARK}</script><img src={MARK} onerror={MARK}>\u202e\u2028\x1b[2J\r\n"
# Columns that the database or the code interprets, so they cannot hold arbitrary text.
INTERPRETED_COLUMNS = {
    "id", "state", "status", "queue", "mode", "kind", "origin", "role", "sha256", "sealed_url",
    "sealed_secret", "needs", "waits_for",
    "sealed_client_key", "source_sealed_url", "target_sealed_url", "cron_expression", "timezone", "folder",
    "password", "event", "object_type", "object_id", "sslmode", "overlap", "client_certificate",
    "storage_key", "sealed_address",
}  # fmt: skip
EXTRA_MODELS: list[type[models.Model]] = [
    TimelineLine,
    SkippedSlot,
    SchedulePing,
    WorkerProcess,
    Notification,
]


def fill(house: OwnedObjects) -> None:
    """Create rows in every state and put markup in every text and JSON column.

    Columns are found by introspection, so new ones are covered automatically.
    """
    ada, database = house.ada, house.ada.database
    for status in ("running", "failed"):
        of: dict[str, Any] = {"user": ada.user, "status": status, "started_at": Now()}
        BackupJob.objects.create(**of, database=database, database_name="x", trashed_at=None)
        RestoreJob.objects.create(**of, database=database, database_name="x", backup=ada.backup)
        MigrationJob.objects.create(**of, source_database=database, target_database=database)
    SkippedSlot.objects.create(schedule=house.schedule, slot=Now(), reason="x", backup=ada.backup)
    SchedulePing.objects.create(schedule=house.schedule, backup_id=ada.backup.pk, kind="failure", error="x")
    pk = house.target.pk
    Notification.objects.create(target_id=pk, event=pk, thread=pk, kind="failed", at=Now(), facts={})
    WorkerProcess.objects.create(name="w", host="h", pid=1, role="backup", concurrency=1)
    for model in (*KINDS, *EXTRA_MODELS):
        for number, row in enumerate(model._default_manager.all()):
            columns = texts(model, number)
            if columns:
                model._default_manager.filter(pk=row.pk).update(**columns)
    Database.objects.update(watch=True, watched_at=Now(), checked_at=Now())
    Storage.objects.update(tested_at=Now(), swept_at=Now())
    Schedule.objects.update(retention_error=TEXT, next_run_at=None)
    BackupCopy.objects.update(error=TEXT)
    User.objects.filter(pk=ada.user.pk).update(username=TEXT[:150], email=f"{MARK}@x.test", is_superuser=True)


def texts(model: type[models.Model], number: int) -> dict[str, Any]:
    """Return a value with markup for each column of the model that accepts arbitrary text."""
    found: dict[str, Any] = {}
    for column in model._meta.concrete_fields:
        if column.name in INTERPRETED_COLUMNS or column.choices:
            continue
        if column.name == "risks":
            found["risks"] = [FoundRisk("steps-left", TEXT, [TEXT], remedy=TEXT).as_dict()]
        elif isinstance(column, models.JSONField):
            found[column.name] = dict.fromkeys(NAMES, TEXT) | {"values": {TEXT: [TEXT, TEXT]}}
        elif isinstance(column, models.CharField | models.TextField):
            longest = column.max_length or 10_000
            found[column.name] = (f"{number}" + TEXT)[:longest]
    return found
