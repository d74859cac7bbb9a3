"""Helpers for pages about backups: whether one can be downloaded, and the tools for its command line."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from django.urls import reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from jobs.catalog.open_alerts import OpenAlert
from jobs.models import BackupJob
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.versions import NEWEST_MAJOR


def can_download(backup: BackupJob) -> bool:
    """Return whether the backup is completed and has a good copy, even if it is in the trash."""
    good = (copy for copy in backup.copies.all() if copy.state == "good")
    return backup.status == "completed" and any(not copy.storage.lost_at for copy in good)


def note_lost_files(backups: Iterable[BackupJob]) -> None:
    """Mark the completed backups whose copies are all unusable, so that their badge says so."""
    for backup in backups:
        is_stored = backup.status == "completed" and bool(backup.copies.all())
        backup.lacks_valid_copy = is_stored and not can_download(backup)  # type: ignore[attr-defined]


def display_toolset(version: str) -> Toolset:
    """Return a placeholder set of PostgreSQL client tools, used only to display command lines.

    An empty `version` means the latest.
    """
    known = re.match(r"(\d+)\.?(\d*)", version)
    major, minor = (known[1], known[2]) if known else (str(NEWEST_MAJOR), "")
    codecs = frozenset({"none", "gzip"} | ({"zstd", "lz4"} if int(major) >= 16 else set()))
    return Toolset(int(major), (int(major), int(minor or 0)), Path(), None, codecs)


def alert_mark(alert: OpenAlert | None) -> SafeString:
    """Return the badge of a backup under an open alert, with a link to the last good backup."""
    if alert is None:
        return SafeString("")
    badge = formats.status("warning", "anomaly alert")
    if alert.last_good is None:
        return format_html(" {}", badge)
    url = reverse("admin:jobs_backupjob_change", args=[alert.last_good.pk])
    return format_html(' {} <a href="{}">Go to the last good backup</a>', badge, url)
