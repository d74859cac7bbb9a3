"""The Overview's table of databases, with each one's newest good backup, next run and state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import BooleanField, Exists, ExpressionWrapper, F, OuterRef, Q, QuerySet, Subquery
from django.db.models.functions import JSONObject, Left
from django.utils.safestring import SafeString

from dashboard.home.schedules import ScheduleSummary
from jobs.admin.common import formats
from jobs.admin.common.summary import drilled_backups, finished_backups, good_backups
from jobs.models import BackupCopy, BackupJob, Database
from jobs.models.history import Proof, Status
from jobs.models.selection import has_data, preferred_value
from jobs.models.storage import CopyState
from jobs.pgtools.dump.scope import Scope, scope_of
from jobs.services import visible_to

MAX_ERROR_CHARS = 400  # Error messages are truncated to this many characters.


class DatabaseState(StrEnum):
    """The backup state of a database, worst first.

    - failing: its last finished run failed. Cancelled runs are ignored.
    - damaged: its newest backup has no intact copy left.
    - disproven: its newest good backup failed its drill.
    - overdue: one of its schedules should have run and has not.
    - never: no good backup is stored anywhere.
    - schema-only: none of its good backups contains data.
    - drill-failed: the last drill of one of its schedules failed or could not run.
    """

    FAILING = "failing"
    DAMAGED = "damaged"
    DISPROVEN = "disproven"
    OVERDUE = "overdue"
    NEVER = "never"
    SCHEMA_ONLY = "schema-only"
    DRILL_FAILED = "drill-failed"
    GOOD = "good"

    @property
    def badge(self) -> SafeString:
        return BADGES[self]


BADGES = {
    DatabaseState.FAILING: formats.status("failed", "failing"),
    DatabaseState.DAMAGED: formats.status("failed", "damaged"),
    DatabaseState.DISPROVEN: formats.status("failed", "disproven"),
    DatabaseState.OVERDUE: formats.status("warning", "overdue"),
    DatabaseState.NEVER: formats.status("cancelled", "never"),
    DatabaseState.SCHEMA_ONLY: formats.status("warning", "schema only"),
    DatabaseState.DRILL_FAILED: formats.status("warning", "drill not passed"),
    DatabaseState.GOOD: formats.status("good"),
}


@dataclass(frozen=True)
class BackupSummary:
    """The details of a backup that the Overview shows.

    `said` is the start of its error message and `proof` is its drill result.
    """

    id: UUID
    status: str
    completed_at: datetime
    size: int | None
    said: str
    proof: str | None = None
    scope: Scope = field(default_factory=Scope)


@dataclass(frozen=True)
class DatabaseRow:
    """A database's row in the Overview table, with its latest backups and a summary of its schedules.

    `good` is the backup that a restore would use and `drilled` the newest tested one; both prefer full
    backups. `run` is the last run that completed or failed. `damaged` is a newest backup that has no intact
    copy left, and `disproven` a newest tested backup that failed its drill. `owner` is "" for the user's own
    database. `version_num` is the server's as last seen. `has_url` is false for an imported database that has
    no URL yet.
    """

    database: Database
    good: BackupSummary | None
    run: BackupSummary | None
    planned: ScheduleSummary
    owner: str
    version_num: object
    has_url: bool = True
    drilled: BackupSummary | None = None
    damaged: BackupSummary | None = None
    disproven: BackupSummary | None = None

    @property
    def state(self) -> DatabaseState:
        if self.run is not None and self.run.status == Status.FAILED:
            return DatabaseState.FAILING
        if self.damaged is not None:
            return DatabaseState.DAMAGED
        if self.good is not None and self.good.proof == Proof.FAILED:
            return DatabaseState.DISPROVEN
        if self.planned.overdue:
            return DatabaseState.OVERDUE
        if self.good is None:
            return DatabaseState.NEVER
        if not self.good.scope.has_data:
            return DatabaseState.SCHEMA_ONLY
        return DatabaseState.DRILL_FAILED if self.planned.drill_failed else DatabaseState.GOOD

    @property
    def good_at(self) -> datetime | None:
        return self.good.completed_at if self.good else None


def database_rows(user: User, planned: Mapping[UUID, ScheduleSummary]) -> list[DatabaseRow]:
    """Return a row for each database the user can see, worst state first. Uses two queries."""
    found: list[Any] = list(_annotated_databases(user))
    names = owner_names({one.user_id for one in found}, user)
    made = [
        DatabaseRow(
            one,
            _parse_backup(one.good),
            _first_matching(_has_failed, one.run, one.run_with_data) or _parse_backup(one.run),
            planned.get(one.pk, ScheduleSummary()),
            names.get(one.user_id, ""),
            one.version_num,
            one.has_url,
            _parse_backup(one.drilled),
            _first_matching(_is_damaged, one.made, one.last_made),
            _first_matching(_has_failed_drill, one.drilled, one.last_drilled),
        )
        for one in found
    ]
    order = {state: position for position, state in enumerate(DatabaseState)}
    return sorted(made, key=lambda row: (order[row.state], row.database.name, row.database.user_id))


def owner_names(ids: Iterable[int], user: User) -> dict[int, str]:
    """Return the usernames for the given ids, excluding the user's own."""
    return dict(User.objects.filter(pk__in=set(ids) - {user.pk}).values_list("pk", "username"))


def _annotated_databases(user: User) -> QuerySet[Database]:
    """Return the databases the user can see, annotated with their latest backups as JSON.

    The backups then need no further query. Problems are looked for twice, so that a newer schema-only backup
    cannot hide one of a full backup.
    """
    visible = visible_to(user, Database.objects.only("name", "user_id", "created_at"))
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    runs = finished_backups(of_this)
    made = runs.filter(status=Status.COMPLETED, trashed_at=None)
    return visible.annotate(
        good=preferred_value(good_backups(of_this), _backup_json()),
        run=_newest(runs),
        run_with_data=_newest(runs.filter(has_data())),
        drilled=preferred_value(drilled_backups(of_this), _backup_json()),
        last_drilled=_newest(drilled_backups(of_this)),
        made=preferred_value(made, _backup_json(said=_damage_error())),
        last_made=_newest(made, said=_damage_error()),
        version_num=F("facts__version_num"),
        has_url=ExpressionWrapper(~Q(sealed_url=""), output_field=BooleanField()),
    ).order_by()


def _damage_error() -> Subquery:
    """Return a subquery for the error of a backup's damaged copy, or NULL if any copy is intact.

    A copy counts as damaged only if it was once intact.
    """
    intact = BackupCopy.objects.filter(backup=OuterRef("backup"), state=CopyState.GOOD)
    were_good = BackupCopy.objects.filter(~Exists(intact), backup=OuterRef("pk"), completed_at__isnull=False)
    return Subquery(were_good.filter(state=CopyState.FAILED).order_by("error").values("error")[:1])


def _newest(rows: QuerySet[BackupJob], said: str | Subquery = "error") -> Subquery:
    return Subquery(rows.order_by("-completed_at").values(told=_backup_json(said))[:1])


def _backup_json(said: str | Subquery = "error") -> JSONObject:
    return JSONObject(
        id="id",
        status="status",
        completed_at="completed_at",
        size="size",
        said=Left(said, MAX_ERROR_CHARS),
        proof="proof",
        flags="flags",
    )


def _first_matching(
    matches: Callable[[BackupSummary], bool], *candidates: dict[str, Any] | None
) -> BackupSummary | None:
    return next((backup for backup in map(_parse_backup, candidates) if backup and matches(backup)), None)


def _has_failed(backup: BackupSummary) -> bool:
    return backup.status == Status.FAILED


def _is_damaged(backup: BackupSummary) -> bool:
    return bool(backup.said)


def _has_failed_drill(backup: BackupSummary) -> bool:
    return backup.proof == Proof.FAILED


def _parse_backup(data: dict[str, Any] | None) -> BackupSummary | None:
    if data is None:
        return None
    return BackupSummary(
        UUID(data["id"]),
        data["status"],
        datetime.fromisoformat(data["completed_at"]),
        data["size"],
        data["said"] or "",
        data["proof"],
        scope_of(data["flags"]),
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
        return "No database is registered yet."
    bad = sum(row.state is not DatabaseState.GOOD for row in found)
    total = len(found)
    if not bad:
        return f"{_all_have_phrase(total)} a good backup; {_oldest_backup_phrase(found, now)}."
    need = "needs" if bad == 1 else "need"
    if total == 1:
        return f"{found[0].database.name} needs attention."
    return f"{bad} of {total} databases {need} attention."


def _all_have_phrase(total: int) -> str:
    if total == 1:
        return "The only database has"
    return "Both databases have" if total == 2 else f"All {total} databases have"


def _oldest_backup_phrase(found: Sequence[DatabaseRow], now: datetime | None) -> str:
    oldest = min(row.good_at for row in found if row.good_at is not None)
    subject, age = "it" if len(found) == 1 else "the oldest", formats.age(oldest, now)
    if not age.endswith(" ago"):
        return f"{subject} has just been made"
    return f"{subject} is {age.removesuffix(' ago')} old"
