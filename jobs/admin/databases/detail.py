"""Template context for a database's detail page: server details, backups and auto-discovery."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin.common import formats
from jobs.admin.common.job_admin import unstarted_jobs
from jobs.admin.common.summary import server_facts
from jobs.crypto.fernet import CannotDecrypt
from jobs.databases.conninfo import FAILURE_KEY, conninfo_for
from jobs.models import BackupJob, Database, QueuedJob
from jobs.models.base import Queue
from jobs.pgtools.dump.scope import scope_of
from jobs.pgtools.errors import InvalidConninfo

MAX_RECENT = 5


@dataclass(frozen=True)
class CheckFailure:
    """The reason and time of the last failed connection check."""

    reason: str
    at: datetime | None


@dataclass(frozen=True)
class DiscoveryState:
    """The result of the last auto-discovery scan of a server, for display.

    It is read from `Database.watched`. Malformed values are omitted.
    """

    found: int = 0
    vanished: list[tuple[str, str]] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    new: list[str] = field(default_factory=list)
    left: list[str] = field(default_factory=list)


def database_context(database: Database) -> dict[str, Any]:
    backups = BackupJob.objects.filter(database=database, trashed_at=None).order_by("-created_at")
    return {
        "facts": server_facts(database),
        "failure": last_check_failure(database),
        "login": _connection_user(database),
        "seen": discovery_state(database),
        "recent": backups.defer("log", "manifest")[:MAX_RECENT],
        "good_scope": scope_of(getattr(database, "good_flags", None)),
        "waiting": _queued_backups(database),
    }


def last_check_failure(database: Database) -> CheckFailure | None:
    """Return the failure of the last connection check, or None if the check succeeded."""
    found = database.facts.get(FAILURE_KEY) if isinstance(database.facts, dict) else None
    if not isinstance(found, dict):
        return None
    try:
        at = datetime.fromisoformat(str(found.get("at")))
    except ValueError:
        at = None
    return CheckFailure(str(found.get("reason") or ""), at if at is not None and at.tzinfo else None)


def discovery_state(database: Database) -> DiscoveryState | None:
    given = database.watched
    if not isinstance(given, dict) or not given:
        return None
    found, vanished = given.get("found"), given.get("vanished")
    pairs = formats.listed(vanished)
    return DiscoveryState(
        found=found if type(found) is int else 0,
        vanished=[
            (str(pair[0]), str(pair[1])) for pair in pairs if isinstance(pair, list) and len(pair) == 2
        ],
        **{name: _string_list(given.get(name)) for name in ("problems", "new", "left")},
    )


def server_summary(database: Database) -> SafeString:
    """Return the server's version and size, or a failure badge, for the database list."""
    if failure := last_check_failure(database):
        badge = formats.status("failed", "does not answer")
        return format_html('<span title="{}">{}</span>', failure.reason, badge)
    facts = server_facts(database)
    version = str(facts.get("version", "")).split(" ")[0]
    words = (
        f"PostgreSQL {version}, {formats.size(facts.get('size_bytes'))}" if version else "not looked at yet"
    )
    return format_html('<span class="quiet-text">{}</span>', words)


def _string_list(value: Any) -> list[str]:
    return [one for one in value if isinstance(one, str)] if isinstance(value, list) else []


def _connection_user(database: Database) -> str:
    try:
        return conninfo_for(database).user
    except (CannotDecrypt, InvalidConninfo):
        return ""


def _queued_backups(database: Database) -> list[QueuedJob]:
    """Return the queued backups that no worker has started. Started ones appear in the history."""
    jobs = QueuedJob.objects.filter(
        queue=Queue.BACKUP,
        status="pending",
        user_id=database.user_id,
        payload__database_id=str(database.pk),
    )
    return list(unstarted_jobs(jobs, BackupJob).order_by("run_at")[:MAX_RECENT])
