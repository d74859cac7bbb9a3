"""How a job is named and summarized in commands, notifications and pages."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from jobs.models import HistoryRow
from jobs.models.base import Queue
from jobs.models.history import DRILL
from jobs.pgtools.dump.scope import Scope, scope_of
from jobs.util.text import pluralize


@dataclass(frozen=True)
class JobSubject:
    """The kind of a job and the databases it works on, for display.

    `kind` is backup, restore, drill or migration. `connection` is the database as it was added to pgbr (for a
    migration, the target). `target` is the PostgreSQL database that a restore or migration writes to.
    `tested` is the database whose backup a drill tests. `scope` is set for backups.
    """

    kind: str
    connection: str
    target: str | None = None
    tested: str | None = None
    scope: Scope | None = None

    @property
    def name(self) -> str:
        """Return the database's display name, such as "shop" or "shop_copy (via shop)"."""
        if not self.target or is_named_after(self.connection, self.target):
            return self.tested or self.connection
        return f"{self.target} (via {self.connection})" if self.connection else self.target


def subject_of_row(row: HistoryRow) -> JobSubject:
    return subject_of_payload(row.queue, vars(row))


def subject_of_payload(queue: str, payload: object) -> JobSubject:
    """Return a job's kind and the databases it works on, read from its payload.

    A payload has the same keys as the columns of the job's history row.
    """
    given: Mapping[str, Any] = payload if isinstance(payload, Mapping) else {}

    def text(key: str) -> str:
        value = given.get(key)
        return value if isinstance(value, str) else ""

    connection = text("target_database_name" if queue == Queue.MIGRATION else "database_name")
    if queue == Queue.BACKUP:
        return JobSubject(str(queue), connection, scope=scope_of(given.get("flags")))
    if text("mode") == DRILL:
        # With `drill --at`, the connection only provides the server. The source name is "database, time".
        return JobSubject(DRILL, connection, tested=text("source_name").rpartition(", ")[0] or connection)
    return JobSubject(str(queue), connection, target=text("target_name") or None)


def is_named_after(connection: str, database: str) -> bool:
    """Return whether a connection's name identifies the database, as "shop at db.example.com:5432" does."""
    return connection == database or connection.startswith(f"{database} at ")


def warnings_of(row: HistoryRow) -> list[str]:
    return [str(warning) for warning in row.warnings] if isinstance(row.warnings, list) else []


def format_problems(failed_statements: int, warnings: int) -> str:
    """Summarize the problems of a completed job, such as "3 failed statements, 1 warning"; "" for none."""
    counts = {"failed statement": failed_statements, "warning": warnings}
    return ", ".join(pluralize(count, noun) for noun, count in counts.items() if count)
