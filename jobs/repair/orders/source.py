"""The three kinds of source from which a repair learns what to take back, and their record in the history."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, ClassVar

from jobs.errors import ServiceError
from jobs.models import BackupJob, Database, PitrServer, RecoveryPoint, RestoreJob
from jobs.models.records import RepairRecord
from jobs.pitr.recovery.record import describe_request, recorded_target
from jobs.pitr.transactions.summary import DroppedColumn, TransactionId
from jobs.repair.engine.repeats import period_of
from jobs.repair.selections.selection import RepairSelection
from jobs.restore.enqueue import describe_backup
from jobs.times import format_time
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import format_names, iso_time, join_names

CANNOT_TELL = (
    "A repair from a backup or a time cannot tell a mistake from an intended delete or a later edit."
)
PERIOD_CANNOT_TELL = "Intended changes inside the period are reverted too, unless you leave them out."
REVERTS = (
    "This method takes back only what the selected transactions did, which may be part of a larger action."
)
ONLY_DATABASE = "Only the database is repaired, and not the application's files, caches or search indexes."
COMPARES_PERIOD = (
    "This method compares two states: the selected rows and columns return to the start of the period, and "
    "lose any intended changes inside it."
)
COMPARES_LIVE = (
    "This method compares two states, the source and the live rows, so it cannot tell a mistake from an "
    "intended delete or a later edit."
)
NOW = "now"
# How far back a backup of another entry, which may be a provider's clone, can show the database.
MAX_CLONE_AGE = timedelta(days=35)
EMPTY_RECORD = dict.fromkeys(("transaction", "summary", "database_oid", "backup_id", "at", "until"))


@dataclass(frozen=True)
class State:
    """The database as a backup has it, or at a time on the source's server. Without either, it is now.

    With `point`, it is the state just before that recovery point, whose time is `at`.
    """

    backup: BackupJob | None = None
    at: datetime | None = None
    point: RecoveryPoint | None = None

    def __str__(self) -> str:
        if self.backup:
            return describe_backup(self.backup)
        return format_time(self.at) if self.at else NOW

    @property
    def is_now(self) -> bool:
        return self.backup is None and self.at is None

    def as_dict(self) -> dict[str, Any]:
        return {"backup_id": str(self.backup.id) if self.backup else None, "at": iso_time(self.at)}


@dataclass(frozen=True, kw_only=True)
class Source(ABC):
    """`name` describes the source to users. If it needs WAL, that is of `database_name` on `server`."""

    caveat: ClassVar[str] = ""  # The warning that intended changes may be reverted too.
    is_exact: ClassVar[bool] = False

    name: str
    server: PitrServer | None = None
    database_name: str = ""

    @property
    def states(self) -> list[State]:
        """The states that the job reads in full."""
        return []

    @property
    def method(self) -> str:
        return method_of(RepairRecord.read(self.as_dict()))

    @property
    def backups(self) -> list[BackupJob]:
        return [state.backup for state in self.states if state.backup]

    @abstractmethod
    def span(self, target: Database) -> tuple[datetime, datetime | None]:
        """Return the times between which the reverted changes may have been made. None is the job's time."""

    @abstractmethod
    def describe_repair(self, selection: RepairSelection) -> str:
        """Return the sentence that says what a repair from this source does."""

    @abstractmethod
    def recovery_record(self) -> dict[str, Any] | None:
        """Return the job's `recovery` column."""

    def as_dict(self) -> dict[str, Any]:
        """Return the source's keys in the job's `repair` column. Every kind has them all."""
        return {**EMPTY_RECORD, "transactions": [], "replay": False}


@dataclass(frozen=True, kw_only=True)
class OldState(Source):
    """One earlier state, which is compared with the live rows."""

    caveat: ClassVar[str] = CANNOT_TELL

    start: State

    @property
    def states(self) -> list[State]:
        return [self.start]

    def until(self, end: State) -> Period:
        return Period(
            name=self.name, server=self.server, database_name=self.database_name, start=self.start, end=end
        )

    def span(self, target: Database) -> tuple[datetime, datetime | None]:
        backup = self.start.backup
        if backup is None:
            assert self.start.at is not None  # noqa: S101  # A start is never now.
            return self.start.at, None
        started = backup.started_at or backup.created_at
        return started if backup.database_id == target.id else started - MAX_CLONE_AGE, None

    def describe_repair(self, selection: RepairSelection) -> str:
        tables = format_names(selection.tables)
        if selection.columns:
            return f"This restores {format_names(selection.columns)} in {tables} from {self.name}."
        return f"This inserts the missing rows of {tables} from {self.name}."

    def recovery_record(self) -> dict[str, Any] | None:
        if self.server is None:
            return None
        first_time = next((state.at for state in self.states if state.at), None)
        point = self.start.point
        return describe_request(self.server, self.database_name, None if point else first_time, point)

    def as_dict(self) -> dict[str, Any]:
        return super().as_dict() | self.start.as_dict()


@dataclass(frozen=True, kw_only=True)
class Period(OldState):
    """Two states, whose differences are reverted."""

    caveat: ClassVar[str] = PERIOD_CANNOT_TELL

    end: State

    @property
    def states(self) -> list[State]:
        return [self.start, self.end]

    def span(self, target: Database) -> tuple[datetime, datetime | None]:
        started, _ = super().span(target)
        return started, self.end.backup.completed_at if self.end.backup else self.end.at

    def describe_repair(self, selection: RepairSelection) -> str:
        changes = f"the {join_names(selection.kinds)} rows of"
        if selection.columns:
            changes = f"the updates of {format_names(selection.columns)} in"
        return f"This reverts {changes} {format_names(selection.tables)} between {self.name} and {self.end}."

    def as_dict(self) -> dict[str, Any]:
        return super().as_dict() | {"until": self.end.as_dict() | {"name": str(self.end)}}


@dataclass(frozen=True, kw_only=True)
class Transactions(Source):
    """Transactions in the order of their commits. `summary` says what they did, and `database_oid` where.

    `changed_tables` and `dropped_columns` are for the checks before the job, and are not recorded.
    """

    is_exact: ClassVar[bool] = True

    server: PitrServer
    ids: Sequence[TransactionId]
    first_commit_at: datetime
    last_commit_at: datetime
    summary: str = ""
    database_oid: int = 0
    forces_replay: bool = False
    changed_tables: Sequence[RelationKey] = ()
    dropped_columns: Sequence[DroppedColumn] = ()

    @property
    def first_and_last(self) -> list[TransactionId]:
        return list(dict.fromkeys([self.ids[0], self.ids[-1]]))

    def span(self, target: Database) -> tuple[datetime, datetime | None]:  # noqa: ARG002
        return self.first_commit_at, self.last_commit_at

    def describe_repair(self, selection: RepairSelection) -> str:
        verb = "reverts" if selection.is_empty else "reverts the selected changes of"
        if len(self.ids) > 1:
            return f"This {verb} {self.summary}."
        return f"This {verb} the transaction {self.ids[0]}, which {self.summary}."

    def recovery_record(self) -> dict[str, Any] | None:
        return describe_request(self.server, self.database_name, self.first_commit_at, None)

    def as_dict(self) -> dict[str, Any]:
        return super().as_dict() | {
            "transaction": str(self.ids[0]) if len(self.ids) == 1 else None,
            "transactions": list(map(str, self.ids)),
            "replay": self.forces_replay,
            "summary": self.summary or None,
            "database_oid": self.database_oid or None,
            "at": iso_time(self.first_commit_at),
        }


def method_of(repair: RepairRecord) -> str:
    """Return the sentences that say what the source in a job's `repair` column can take back."""
    if repair.transactions:
        return f"{REVERTS} {ONLY_DATABASE}"
    return f"{COMPARES_PERIOD if repair.until else COMPARES_LIVE} {ONLY_DATABASE}"


def recorded_source(row: RestoreJob) -> Source:
    """Return the source of a repair's job, or raise `ServiceError` if it is gone."""
    repair = row.repair_record
    if row.stored_backup is None and (not row.kind.pitr or repair.backup_id):
        raise ServiceError(f"The source of job {row.id}, {row.source_name!r}, no longer exists.")
    server, database_name, point = None, "", None
    if row.kind.pitr:
        server, database_name, _, point = recorded_target(row)
    if server and repair.transactions:
        first_commit_at, last_commit_at = period_of(row)
        return Transactions(
            name=row.source_name,
            server=server,
            database_name=database_name,
            ids=list(map(TransactionId.parse, repair.transactions)),
            first_commit_at=first_commit_at,
            last_commit_at=last_commit_at,
            summary=repair.summary,
            database_oid=repair.database_oid,
            forces_replay=repair.replay,
        )
    start = State(row.stored_backup, repair.at, point)
    source = OldState(name=row.source_name, server=server, database_name=database_name, start=start)
    return source.until(_recorded_end(row, repair.until)) if repair.until else source


def _recorded_end(row: RestoreJob, until: Mapping[str, Any]) -> State:
    if until["backup_id"] is None:
        return State(at=datetime.fromisoformat(until["at"]) if until["at"] else None)
    backup = BackupJob.objects.filter(id=until["backup_id"]).first()
    if backup is None:
        raise ServiceError(f"The later backup of job {row.id}, {until['name']!r}, no longer exists.")
    return State(backup)
