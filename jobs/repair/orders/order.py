"""A request for a repair, and its record in the job's history row.

`jobs.models.records.RepairRecord` reads that record.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from uuid import UUID

from jobs.errors import ServiceError
from jobs.kinds import PREVIEW, PREVIEWS, REPAIR, REPAIRS, WAL_PREVIEW, WAL_REPAIR, JobKind
from jobs.models import Database, RestoreJob
from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.engine.model.headline import Origin
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.orders.source import OldState, Source, Transactions, recorded_source
from jobs.repair.selections.selection import Filter, RepairSelection
from pgbr.postgres.options import NEEDS_NEW_WORKER
from pgbr.postgres.restore.options import RESTORE_FIELDS
from pgbr.util.text import format_names, iso_time, join_names, uuid_or_none

# The options of a restore that also apply to a repair, with their help for it.
FIELD_HELP = {
    "role": "Change the rows as this role (SET ROLE). It must own the tables.",
    "lock_timeout": "Seconds to wait for each table's lock. 0: no limit.",
    "keep_days": "Number of days for which the repair can be undone. 0: no time limit.",
}
REPAIR_FIELDS = tuple(
    replace(each, help=FIELD_HELP[each.name]) for each in RESTORE_FIELDS if each.name in FIELD_HELP
)


@dataclass(frozen=True)
class RepairOrder:
    """A request to repair rows in the database `target_name`, which is the one in the URL of `database`.

    `mode` is "repair" or "preview". `flags` are among `REPAIR_FIELDS`. `preview_id` is the job whose stored
    rows are used, and `previewed` is its result if that has the same selection. `added_selections` were
    given with a preview, and each narrows it further. `jobs.repair.checks.rules` says which combinations are
    valid. `origin` is the row from which the user started. `edited_id` is the preview of which this one only
    changes the selection.
    """

    database: Database
    mode: str
    target_name: str
    source: Source
    selection: RepairSelection = field(default_factory=lambda: RepairSelection(()))
    policy: Policy = field(default_factory=lambda: Policy.for_new_repair({}))
    flags: Mapping[str, Any] = field(default_factory=dict)
    keys: Sequence[str] = field(default=(), repr=False)
    preview_id: UUID | None = None
    previewed: RepairReport | None = None
    added_selections: tuple[RepairSelection, ...] = ()
    origin: Origin | None = None
    accept: Sequence[str] = ()
    edited_id: UUID | None = None

    @property
    def is_preview(self) -> bool:
        return self.mode == PREVIEW.mode

    @property
    def kind(self) -> JobKind:
        if self.is_preview:
            return WAL_PREVIEW if self.source.server else PREVIEW
        return WAL_REPAIR if self.source.server else REPAIR

    @property
    def pending_selections(self) -> list[RepairSelection]:
        """The selections to apply to the changes. Transactions are always read and stored whole."""
        if self.source.is_exact and not self.selection.is_empty:
            return [self.selection, *self.added_selections]
        return list(self.added_selections)

    @property
    def read_ids(self) -> Sequence[TransactionId]:
        return self.source.ids if isinstance(self.source, Transactions) else ()

    @property
    def reverted_ids(self) -> list[TransactionId]:
        """The source's transactions, without those that are left out."""
        left_out = set(self.policy.leave_out)
        return [one for one in self.read_ids if str(one) not in left_out]

    @property
    def replays_unlocked(self) -> bool:
        """Whether the job replays WAL before it locks the target, so that other jobs need not wait."""
        return self.kind is WAL_PREVIEW

    @property
    def effect(self) -> str:
        """A description of the repair with its known counts, as sentences without the last full stop."""
        sentences = [self.source.describe_repair(self.selection), self.source.caveat]
        if self.added_selections or self.policy.leave_out:
            sentences.append("Only the part of that which you have selected is changed.")
        if self.policy.adjust_columns:
            counters = format_names(self.policy.adjust_columns)
            sentences.append(f"It takes the mistake's difference back from the current {counters}.")
        if self.previewed is not None:
            sentences.append(f"The preview found: {format_counts(self.previewed)}.")
        if self.previewed is not None and self.previewed.conflicts:
            then = "are skipped" if self.policy.skip_conflicts else "stop the repair if they remain"
            sentences.append(f"It also found {self.previewed.conflict_text}. Conflicts {then}.")
        return " ".join(filter(None, sentences)).removesuffix(".")

    def history_row(self) -> RestoreJob:
        """Return an unsaved history row, without its id and owner."""
        source = self.source
        repair: dict[str, Any] = {
            "preview": self.is_preview,
            **source.as_dict(),
            "period": list(map(iso_time, source.span(self.database))),
            **self.selection.as_dict(),
            "added_selections": [selection.as_dict() for selection in self.added_selections],
            **self.policy.as_dict(),
            "preview_id": str(self.preview_id) if self.preview_id else None,
            "edited_id": str(self.edited_id) if self.edited_id else None,
            "replay_notice": None,
            "key_check_notice": None,
            "result": None,
            "stopped_by_conflicts": False,
            "undo": None,
        }
        flags = dict(self.flags)
        if self.policy.leave_out:  # An earlier worker would preview all rows.
            flags[NEEDS_NEW_WORKER] = True
        return RestoreJob(
            kind=self.kind,
            database=self.database,
            database_name=self.database.name,
            target_name=self.target_name,
            mode=self.mode,
            flags=flags,
            source_name=source.name,
            backup=source.start.backup if isinstance(source, OldState) else None,
            recovery=source.recovery_record(),
            repair=repair,
        )


def recorded_order(row: RestoreJob, conditions: Filter | None = None) -> RepairOrder:
    """Return the order of a job, given its filter. Raise `ServiceError` if its source or target is gone."""
    if row.kind not in (*REPAIRS, *PREVIEWS):
        raise ServiceError(f"Job {row.id} is not a repair or its preview.")
    if row.database is None:
        raise ServiceError(f"The database {row.database_name!r} has been removed from pgbr.")
    conditions = conditions or Filter()
    repair = row.repair_record
    records = repair.added_selections
    added = map(
        RepairSelection.from_dict, records, conditions.added or [Filter()] * len(records), strict=False
    )
    source = recorded_source(row)
    if isinstance(source, Transactions):
        source = replace(source, ids=list(map(TransactionId.parse, repair.read_transactions)))
    return RepairOrder(
        row.database,
        row.mode,
        row.target_name,
        source,
        RepairSelection.from_dict(repair.options, conditions),
        Policy.from_dict(repair.options),
        row.flags,
        preview_id=uuid_or_none(repair.preview_id),
        added_selections=tuple(added),
    )


def recorded_report(report: dict[str, Any]) -> RepairReport | None:
    """Return the `result` or `undo` of a job's record, if it has one."""
    return RepairReport.from_dict(report) if report else None


def format_counts(report: RepairReport) -> str:
    """Return a phrase such as "public.orders: 11 rows inserted"."""
    return join_names([str(table) for table in report.shown_tables]) or "no changes"
