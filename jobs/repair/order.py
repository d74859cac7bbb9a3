"""A request for a repair, and its record in the job's history row.

The keys of the `repair` column are public, because a job's JSON includes it. It contains no row values.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID

from jobs.errors import ServiceError
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.models.history import PREVIEW
from jobs.pgtools.archive.relations import RelationKey
from jobs.pgtools.restore.options import RESTORE_FIELDS
from jobs.pitr.recovery.record import describe_request, recorded_target
from jobs.repair.backup.selection import Selection
from jobs.restore.rows.policy import Policy
from jobs.restore.rows.report import Report
from jobs.util.text import format_names, iso_time, join_names, uuid_or_none

REPAIR_FIELDS = tuple(each for each in RESTORE_FIELDS if each.name in ("role", "lock_timeout", "keep_days"))
CANNOT_TELL = (
    "A repair from a backup or a time cannot tell a mistake from an intended delete or a later edit."
)


@dataclass(frozen=True)
class RepairOrder:
    """A request to repair rows in the database `target_name`, which is the one in the URL of `database`.

    `mode` is "repair" or "preview". The old rows come from `backup`, or from `source_database` on `server` at
    the time `at`. With `transaction`, `at` is its commit time, `summary` says what it did and
    `database_oid` where. `preview_id` is the job whose stored rows are used, and `previewed` is its result.
    `flags` are among `REPAIR_FIELDS`. `changed_tables` are the transaction's, and are not recorded.
    """

    database: Database
    mode: str
    target_name: str
    source_name: str
    backup: BackupJob | None = None
    server: PitrServer | None = None
    source_database: str = ""
    at: datetime | None = None
    transaction: str = ""
    summary: str = ""
    database_oid: int = 0
    changed_tables: Sequence[RelationKey] = ()
    selection: Selection = field(default_factory=lambda: Selection(()))
    policy: Policy = field(default_factory=Policy)
    flags: Mapping[str, Any] = field(default_factory=dict)
    keys: Sequence[str] = field(default=(), repr=False)
    preview_id: UUID | None = None
    previewed: Report | None = None

    @property
    def replays_unlocked(self) -> bool:
        """Whether the job reads its source before it locks the target. The other sources compare with it."""
        return self.mode == PREVIEW and bool(self.transaction)

    @property
    def effect(self) -> str:
        """A description of the repair with its known counts, as sentences without the last full stop."""
        tables = format_names(self.selection.tables)
        if self.transaction:
            sentences = [f"This reverts the transaction {self.transaction}, which {self.summary}."]
        elif self.selection.columns:
            columns = format_names(self.selection.columns)
            sentences = [f"This restores {columns} in {tables} from {self.source_name}.", CANNOT_TELL]
        else:
            sentences = [f"This inserts the missing rows of {tables} from {self.source_name}.", CANNOT_TELL]
        if self.previewed is not None:
            sentences.append(f"The preview found: {format_counts(self.previewed)}.")
        if self.previewed is not None and self.previewed.conflicts:
            then = "are skipped" if self.policy.skip_conflicts else "stop the repair if they remain"
            sentences.append(f"It also found {self.previewed.conflict_text}. Conflicts {then}.")
        return " ".join(sentences).removesuffix(".")

    def history_row(self) -> RestoreJob:
        """Return an unsaved history row, without its id and owner."""
        repair = {
            "preview": self.mode == PREVIEW,
            "transaction": self.transaction or None,
            "summary": self.summary or None,
            "database_oid": self.database_oid or None,
            "backup_id": str(self.backup.id) if self.backup else None,
            "at": iso_time(self.at),
            "tables": list(self.selection.tables),
            "columns": list(self.selection.columns),
            "where_columns": list(dict.fromkeys(column for column, _ in self.selection.where)),
            "skip_conflicts": self.policy.skip_conflicts,
            "keep_tables": list(self.policy.keep_tables),
            "keep_columns": list(self.policy.keep_columns),
            "preview_id": str(self.preview_id) if self.preview_id else None,
            "result": None,
            "stopped_by_conflicts": False,
            "undo": None,
        }
        return RestoreJob(
            database=self.database,
            database_name=self.database.name,
            target_name=self.target_name,
            mode=self.mode,
            flags=dict(self.flags),
            source_name=self.source_name,
            backup=self.backup,
            recovery=self.server and describe_request(self.server, self.source_database, self.at, None),
            repair=repair,
        )


def recorded_order(row: RestoreJob, where: tuple[tuple[str, str], ...] = ()) -> RepairOrder:
    """Return the order of a job, given its filter. Raise `ServiceError` if its source or target is gone."""
    if row.repair is None:
        raise ServiceError(f"Job {row.id} is not a repair or its preview.")
    if row.database is None:
        raise ServiceError(f"The database {row.database_name!r} has been removed from pgbr.")
    if row.recovery is None and row.stored_backup is None:
        raise ServiceError(f"The source of job {row.id}, {row.source_name!r}, no longer exists.")
    server, source, at, _ = recorded_target(row.recovery) if row.recovery else (None, "", None, None)
    repair = row.repair
    return RepairOrder(
        row.database,
        row.mode,
        row.target_name,
        row.source_name,
        backup=row.stored_backup,
        server=server,
        source_database=source,
        at=at,
        transaction=repair["transaction"] or "",
        summary=repair["summary"] or "",
        database_oid=repair["database_oid"] or 0,
        selection=Selection(tuple(repair["tables"]), tuple(repair["columns"]), where),
        policy=Policy(repair["skip_conflicts"], tuple(repair["keep_tables"]), tuple(repair["keep_columns"])),
        flags=row.flags,
        preview_id=uuid_or_none(repair["preview_id"]),
    )


def recorded_report(repair: Mapping[str, Any] | None, key: str = "result") -> Report | None:
    """Return the counts in a job's `repair` column, or with the key "undo" those of its last Undo or Redo."""
    return Report.from_dict(repair[key]) if repair and repair.get(key) else None


def format_counts(report: Report) -> str:
    """Return a phrase such as "public.orders: 11 rows inserted"."""
    return join_names([str(table) for table in report.tables]) or "no changes"
