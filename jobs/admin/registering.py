"""The link for registering a database that a restore or migration created."""

from __future__ import annotations

from urllib.parse import urlencode

from django.urls import reverse

from jobs.crypto import CannotDecrypt
from jobs.discovery import registered
from jobs.models import Database, MigrationJob, RestoreJob
from jobs.pgtools.errors import InvalidConninfo
from jobs.targets import conninfo_for


def register_page(row: RestoreJob | MigrationJob) -> str:
    """Return the URL for registering the new database with the credentials that created it.

    Return "" if there is no database to register.
    """
    if row.status != "completed" or row.mode != "new":
        return ""
    database = _reached_as(row)
    if database is None or _is_registered(row.target_name, database):
        return ""
    page = reverse("admin:jobs_database_discover", args=[database.pk])
    return f"{page}?{urlencode({'name': row.target_name})}"


def _reached_as(row: RestoreJob | MigrationJob) -> Database | None:
    found = row.database_id if isinstance(row, RestoreJob) else row.target_database_id
    return Database.objects.filter(pk=found).select_related("user").first() if found else None


def _is_registered(name: str, database: Database) -> bool:
    try:
        return name in registered(database.user, conninfo_for(database))
    except (CannotDecrypt, InvalidConninfo):
        return True  # The connection is unusable, so do not offer the link.
