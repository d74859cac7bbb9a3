"""Queries and helpers that summarize a database: its backups, its last run and its server."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from django.db.models import Exists, OuterRef, QuerySet, Subquery

from jobs.databases.conninfo import FAILURE_KEY
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import Status
from jobs.models.scope_queries import preferred_value
from jobs.models.storage import CopyState
from jobs.pgtools.programs.toolset import Toolset

LATEST_MAJOR_VERSION = 18  # The client tools version to assume when the server's version is unknown.


def good_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Filter backups to those that completed, have an intact stored copy and are not in the trash."""
    stored = BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.GOOD)
    return rows.filter(Exists(stored), status=Status.COMPLETED, trashed_at=None)


def can_download(backup: BackupJob) -> bool:
    """Return whether the backup is completed and has a good copy, even if it is in the trash."""
    return backup.status == "completed" and any(copy.state == "good" for copy in backup.copies.all())


def drilled_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Return the successful backups that have a drill result."""
    return good_backups(rows).filter(proof__isnull=False)


def finished_backups(rows: QuerySet[BackupJob]) -> QuerySet[BackupJob]:
    """Filter backups to those that either completed or failed, leaving out cancelled ones."""
    return rows.filter(status__in=[Status.COMPLETED, Status.FAILED], completed_at__isnull=False)


def annotate_backups(databases: QuerySet[Database]) -> QuerySet[Database]:
    """Annotate databases with their preferred backup and their last finished run.

    good_id, good_at, good_size and good_flags describe the backup that a restore would use. run_id and
    run_status describe the last run that ended.
    """
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    good = good_backups(of_this)
    run = of_this.filter(completed_at__isnull=False).order_by("-completed_at")[:1]
    return databases.annotate(
        good_id=preferred_value(good, "id"),
        good_at=preferred_value(good, "completed_at"),
        good_size=preferred_value(good, "size"),
        good_flags=preferred_value(good, "flags"),
        run_id=Subquery(run.values("id")),
        run_status=Subquery(run.values("status")),
    )


def server_facts(database: Database) -> dict[str, Any]:
    """Return the details last recorded about a database's server, or {} if it was never checked."""
    facts = database.facts if isinstance(database.facts, dict) else {}
    return {name: value for name, value in facts.items() if name != FAILURE_KEY}


def display_toolset(version: str) -> Toolset:
    """Return a placeholder set of PostgreSQL client tools, used only to display command lines.

    An empty `version` means the latest.
    """
    known = re.match(r"(\d+)\.?(\d*)", version)
    major, minor = (known[1], known[2]) if known else (str(LATEST_MAJOR_VERSION), "")
    codecs = frozenset({"none", "gzip"} | ({"zstd", "lz4"} if int(major) >= 16 else set()))
    return Toolset(int(major), (int(major), int(minor or 0)), Path(), None, codecs)
