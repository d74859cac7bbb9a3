"""The Overview's table of databases, with each one's newest good backup, next run and state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from functools import cached_property
from typing import Any
from uuid import UUID

from django.db.models import (
    BooleanField,
    Case,
    ExpressionWrapper,
    F,
    Func,
    OuterRef,
    Q,
    QuerySet,
    Subquery,
    When,
)
from django.db.models.functions import Coalesce, JSONObject, Left
from django.utils import timezone

from dashboard.health.pitr_problems import servers_with_problems
from dashboard.health.problem_kinds import Severity
from dashboard.health.problems import Problem, Scope
from dashboard.health.protection import is_only_target, stalled_databases, unreachable_databases
from dashboard.health.schedule_summaries import ScheduleSummary, summarize_by_database
from jobs.access.roles import owner_label
from jobs.alarms.incidents import Incident
from jobs.alarms.recent import recent_incidents
from jobs.catalog.backup_queries import damage_error, drilled_backups, finished_backups, good_backups
from jobs.catalog.compiled_columns import compiled_columns
from jobs.models import BackupJob, Database
from jobs.models.history import DrillOutcome, Status
from jobs.models.scope_queries import has_data, preferred_value
from pgbr.postgres.dump.scope import Scope as DumpScope
from pgbr.postgres.dump.scope import scope_of
from pgbr.util.text import format_age

MAX_ERROR_CHARS = 400  # Error messages are truncated to this many characters.


class DatabaseState(StrEnum):
    """The backup state of a database, worst first.

    - unreachable: its server does not answer WAL streaming, and the viewer may know that.
    - failing: its last finished run failed. Cancelled runs are ignored.
    - damaged: its newest backup has no intact copy left.
    - disproven: its newest good backup failed its drill (restore test).
    - changed: it had a recent drop or large change that the viewer may know about.
    - overdue: one of its schedules should have run and has not.
    - never: no good backup has a copy that counts.
    - schema-only: none of its good backups contains data.
    - drill-failed: the last drill of one of its schedules failed or could not run.
    - stalled: its recovery window is not advancing, and the viewer may know that.
    - problem: none of the above, but one of the listed problems concerns it. Warnings do not count.
    - target: it is only a target, so it needs no backups.
    """

    UNREACHABLE = "unreachable"
    FAILING = "failing"
    DAMAGED = "damaged"
    FAILED_DRILL = "disproven"
    CHANGED = "changed"
    OVERDUE = "overdue"
    NEVER = "never"
    SCHEMA_ONLY = "schema-only"
    DRILL_FAILED = "drill-failed"
    STALLED = "stalled"
    PROBLEM = "problem"
    GOOD = "good"
    TARGET = "target"

    @property
    def style(self) -> str:
        style, _ = APPEARANCE[self]
        return style

    @property
    def label(self) -> str:
        _, label = APPEARANCE[self]
        return label


# Each state's badge style and label.
APPEARANCE = {
    DatabaseState.UNREACHABLE: ("failed", "Unreachable"),
    DatabaseState.FAILING: ("failed", "Failing"),
    DatabaseState.DAMAGED: ("failed", "Corrupt"),
    DatabaseState.FAILED_DRILL: ("failed", "Drill failed"),
    DatabaseState.CHANGED: ("warning", "Data changed"),
    DatabaseState.OVERDUE: ("warning", "Overdue"),
    DatabaseState.NEVER: ("cancelled", "No dump"),  # Point-in-time recovery may have a base backup.
    DatabaseState.SCHEMA_ONLY: ("warning", "Schema only"),
    DatabaseState.DRILL_FAILED: ("warning", "Drill not passed"),
    DatabaseState.STALLED: ("warning", "PITR stalled"),
    DatabaseState.PROBLEM: ("failed", "Problem"),
    DatabaseState.GOOD: ("good", "OK"),
    DatabaseState.TARGET: ("pending", "Only a target"),
}


@dataclass(frozen=True)
class BackupSummary:
    """The details of a backup that the Overview shows.

    `error` is the start of its error message and `proof` is the result of its drill (restore test).
    """

    id: UUID
    status: str
    completed_at: datetime
    size: int | None
    error: str
    proof: str | None = None
    flags: object = None

    @cached_property
    def scope(self) -> DumpScope:
        return scope_of(self.flags)


@dataclass(frozen=True)
class DatabaseRow:
    """A database's row in the Overview table, with its latest backups and a summary of its schedules.

    - `good`: the backup that a restore would use. Full backups are preferred.
    - `run`: the last run that completed or failed.
    - `owner`: the owner's name, or "" for the viewer's own database.
    - `version_num`: the server's version number, as last seen.
    - `has_url`: false for an imported database that has no URL yet.
    - `is_target`: it needs no backups (see `is_only_target`).
    - `damaged`: the newest backup, if it has no intact copy left.
    - `failed_drill`: the newest drilled backup, if it failed the drill.
    """

    database: Database
    good: BackupSummary | None
    run: BackupSummary | None
    schedules: ScheduleSummary
    owner: str
    version_num: object
    has_url: bool = True
    is_target: bool = False
    damaged: BackupSummary | None = None
    failed_drill: BackupSummary | None = None
    has_incident: bool = False
    is_stalled: bool = False
    is_unreachable: bool = False
    has_problem: bool = False

    @cached_property
    def state(self) -> DatabaseState:
        applies = {
            DatabaseState.UNREACHABLE: self.is_unreachable and not self.is_target,
            DatabaseState.FAILING: self.is_failing,
            DatabaseState.DAMAGED: self.damaged is not None,
            DatabaseState.FAILED_DRILL: self.good is not None and self.good.proof == DrillOutcome.FAILED,
            DatabaseState.CHANGED: self.has_incident,
            DatabaseState.OVERDUE: self.schedules.overdue,
            DatabaseState.TARGET: self.is_target,
            DatabaseState.NEVER: self.good is None,
            DatabaseState.SCHEMA_ONLY: self.good is not None and not self.good.scope.has_data,
            DatabaseState.DRILL_FAILED: self.schedules.drill_failed,
            DatabaseState.STALLED: self.is_stalled,
            DatabaseState.PROBLEM: self.has_problem,
        }
        return next((state for state in applies if applies[state]), DatabaseState.GOOD)

    @property
    def is_failing(self) -> bool:
        return self.run is not None and self.run.status == Status.FAILED

    @property
    def needs_attention(self) -> bool:
        return self.state not in (DatabaseState.GOOD, DatabaseState.TARGET)

    @property
    def good_at(self) -> datetime | None:
        return self.good.completed_at if self.good else None


def database_rows(scope: Scope) -> list[DatabaseRow]:
    """Return a row for each database that the viewer can see, worst state first. Use it with `Scope.load`."""
    schedules = summarize_by_database(scope)
    stalled = stalled_databases(scope)
    unreachable = unreachable_databases(scope)
    changed = {database.pk for database, incident in scope.load(recent_changes) if incident.is_open}
    found: list[Any] = list(_annotated_databases(scope))
    rows = [
        DatabaseRow(
            one,
            _parse(one.good),
            _parse(_deciding_run(one.run, one.data_run)),
            schedules.get(one.pk, ScheduleSummary()),
            "" if scope.viewer and one.user_id == scope.viewer.pk else owner_label(one.owner_name),
            one.version_num,
            one.has_url,
            one.is_target,
            _parse(one.damaged or one.last_damaged),
            _parse(one.failed_drill or one.last_failed_drill),
            one.pk in changed,
            one.pk in stalled,
            one.pk in unreachable,
        )
        for one in found
    ]
    return _worst_first(rows)


def recent_changes(scope: Scope) -> list[tuple[Database, Incident]]:
    """Return the last day's drops and large changes, including routine ones. Use it with `Scope.load`."""
    return recent_incidents(scope.viewer, with_routine=True) if scope.load(servers_with_problems) else []


def mark_problems(rows: Iterable[DatabaseRow], problems: Iterable[Problem]) -> list[DatabaseRow]:
    """Return the rows, worst state first, so that none is OK while a listed problem concerns it."""
    ids: set[UUID] = set()
    for problem in problems:
        if problem.kind.level is Severity.BAD:
            ids.update(problem.about)
    return _worst_first(replace(row, has_problem=True) if row.database.pk in ids else row for row in rows)


def _worst_first(rows: Iterable[DatabaseRow]) -> list[DatabaseRow]:
    order = {state: position for position, state in enumerate(DatabaseState)}
    return sorted(rows, key=lambda row: (order[row.state], row.database.name, row.database.user_id))


def _annotated_databases(scope: Scope) -> QuerySet[Database]:
    """Return the databases that the viewer can see, annotated with their latest backups."""
    columns = ("name", "user_id", "created_at", "storage_id", "added_for_restore")
    visible = scope.visible(Database.objects.only(*columns))
    return visible.annotate(
        **_backup_columns(),
        owner_name=F("user__username"),
        version_num=F("facts__version_num"),
        has_url=ExpressionWrapper(~Q(sealed_url=""), output_field=BooleanField()),
    ).order_by()


@compiled_columns(Database)
def _backup_columns() -> dict[str, Any]:
    """Return a database's latest backups as JSON. A column for a problem is empty if there is none.

    Problems are looked for twice, so that a newer schema-only backup cannot hide one of a full backup.
    """
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    runs = finished_backups(of_this)
    completed = runs.filter(status=Status.COMPLETED, trashed_at=None).alias(damage=damage_error())
    if_damaged = _json_if(Q(damage__gt=""), error="damage")
    if_drill_failed = _json_if(Q(proof=DrillOutcome.FAILED))
    return {
        "good": preferred_value(good_backups(of_this), _backup_json()),
        "run": _newest(runs, _backup_json()),
        "data_run": _newest(runs.filter(has_data()), _json_if(Q(status=Status.FAILED))),
        "failed_drill": preferred_value(drilled_backups(of_this), if_drill_failed),
        "last_failed_drill": _newest(drilled_backups(of_this), if_drill_failed),
        "damaged": preferred_value(completed, if_damaged),
        "last_damaged": _newest(completed, if_damaged),
        "is_target": is_only_target(),
    }


def _newest(rows: QuerySet[BackupJob], summary: Func | Case) -> Subquery:
    return Subquery(rows.order_by("-completed_at").values(summary=summary)[:1])


def _json_if(condition: Q, error: str = "error") -> Case:
    return Case(When(condition, then=_backup_json(error)), default=JSONObject())


def _backup_json(error: str = "error") -> JSONObject:
    return JSONObject(
        id="id",
        status="status",
        completed_at=Coalesce("completed_at", "created_at"),
        size="size",
        error=Left(error, MAX_ERROR_CHARS),
        proof="proof",
        flags="flags",
    )


def _deciding_run(
    last: dict[str, Any] | None, failed_with_data: dict[str, Any] | None
) -> dict[str, Any] | None:
    """Return the last run, unless it succeeded and the last one with data failed."""
    if last and last["status"] == Status.FAILED:
        return last
    return failed_with_data or last


def _parse(data: dict[str, Any] | None) -> BackupSummary | None:
    if not data:
        return None
    return BackupSummary(
        UUID(data["id"]),
        data["status"],
        datetime.fromisoformat(data["completed_at"]),
        data["size"],
        data["error"] or "",
        data["proof"],
        data["flags"],
    )


def count_by_state(found: Iterable[DatabaseRow]) -> dict[DatabaseState, int]:
    """Count the databases in each state that occurs, best state first."""
    seen = Counter(row.state for row in found)
    return {state: seen[state] for state in reversed(DatabaseState) if seen[state]}


def filter_rows(found: Sequence[DatabaseRow], state: str, name: str) -> list[DatabaseRow]:
    """Filter the Overview's databases by backup state and by a case-insensitive part of the name.

    An unknown `state` matches every database.
    """
    term = name.casefold()
    return [
        row
        for row in found
        if (state not in list(DatabaseState) or row.state == state) and term in row.database.name.casefold()
    ]


def summarize(found: Sequence[DatabaseRow], now: datetime | None = None) -> str:
    """Summarize the state of all databases in one sentence."""
    if not found:
        return "No databases have been added yet."
    bad = sum(row.needs_attention for row in found)
    total = len(found)
    if not bad:
        sources = [row for row in found if not row.is_target]
        if not sources:
            return "No database needs backups."
        subject = f"{len(sources)} databases are" if 1 < len(sources) < total else _all_phrase(sources)
        return f"{subject} backed up. {_oldest_backup_phrase(sources, now)}."
    need = "needs" if bad == 1 else "need"
    if total == 1:
        return f"{found[0].database.name} needs attention."
    return f"{bad} of {total} databases {need} attention."


def _all_phrase(found: Sequence[DatabaseRow]) -> str:
    if len(found) == 1:
        return f"{found[0].database.name} is"
    return "Both databases are" if len(found) == 2 else f"All {len(found)} databases are"


def _oldest_backup_phrase(found: Sequence[DatabaseRow], now: datetime | None) -> str:
    oldest = min(row.good_at for row in found if row.good_at is not None)
    subject = "Last backup" if len(found) == 1 else "Least recent"
    age = format_age(oldest, now or timezone.now())
    return f"{subject}: {age if age.endswith(' ago') else 'just now'}"
