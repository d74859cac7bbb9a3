"""How a job is named and summarized in commands, notifications and pages."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from jobs.access.audit import migration_name
from jobs.kinds import JobKind
from jobs.models import HistoryRow, QueuedJob
from jobs.models.base import Queue
from pgbr.postgres.dump.scope import Scope, scope_of
from pgbr.util.text import pluralize

# The start of the warnings about logins' access. They can have several lines, and end with an SQL script.
# Warnings are stored as text, and this marks their kind. It is a stored format, so it must not be reworded.
ACCESS_PREFIX = "Access check: "
UNCHECKED_PREFIX = "Not checked: "  # The one note about harms that pgbr cannot check for. It is stored too.
BEFORE_SCRIPT = "run this in that database as an administrator:"


@dataclass(frozen=True)
class JobSubject:
    """The kind of a job and the databases it works on, for display.

    `connection` is the database as it was added to pgbr (for a migration, the target). `target` is the
    PostgreSQL database that the job writes to. `source` is the database that a migration reads, and `tested`
    the one whose backup a drill tests. `scope` is set for backups.
    """

    kind: JobKind
    connection: str
    target: str | None = None
    source: str = ""
    tested: str | None = None
    scope: Scope | None = None

    @property
    def name(self) -> str:
        """Return the database's display name, such as "shop" or "shop_copy (via shop)"."""
        if not self.target or is_named_after(self.connection, self.target):
            return self.tested or self.connection
        return f"{self.target} (via {self.connection})" if self.connection else self.target

    @property
    def full_name(self) -> str:
        """Return `name`, preceded by the source for a migration, as in "shop → shop_copy"."""
        return migration_name(self.source, self.name) if self.kind.queue == Queue.MIGRATION else self.name


def subject_of(job: HistoryRow | QueuedJob) -> JobSubject:
    """Return a job's kind and the databases it works on.

    A payload has the same keys as the columns of the job's history row.
    """
    kind, values = job.kind, job.payload if isinstance(job, QueuedJob) else vars(job)
    given: Mapping[str, Any] = values if isinstance(values, Mapping) else {}

    def text(key: str) -> str:
        value = given.get(key)
        return value if isinstance(value, str) else ""

    connection = text("target_database_name" if kind.queue == Queue.MIGRATION else "database_name")
    if kind.queue == Queue.BACKUP:
        return JobSubject(kind, connection, scope=scope_of(given.get("flags")))
    if kind.writes or kind.names_target:
        return JobSubject(kind, connection, text("target_name") or None, text("source_database_name"))
    # With `drill --at`, the connection only provides the server. The source name is "database, time".
    return JobSubject(kind, connection, tested=text("source_name").rpartition(", ")[0] or connection)


def is_named_after(connection: str, database: str) -> bool:
    """Return whether a connection's name identifies the database, as "shop at db.example.com:5432" does."""
    return connection == database or connection.startswith(f"{database} at ")


def shorten_error(error: str, limit: int) -> str:
    """Return at most `limit` characters of a job's error, with its last line if that is short.

    That line may say whether the backup runs again.
    """
    last = error.rpartition("\n")[2]
    if len(error) <= limit or len(last) > limit // 2:
        return error[:limit]
    return f"{error[: limit - len(last) - 2]}…\n{last}"


def warnings_of(row: HistoryRow) -> list[str]:
    return [str(warning) for warning in row.warnings] if isinstance(row.warnings, list) else []


def is_access_report(warning: str) -> bool:
    return warning.startswith(ACCESS_PREFIX)


def format_problems(failed_statements: int, warnings: int) -> str:
    """Summarize the problems of a completed job, such as "3 failed statements, 1 warning"; "" for none."""
    counts = {"failed statement": failed_statements, "warning": warnings}
    return ", ".join(pluralize(count, noun) for noun, count in counts.items() if count)
