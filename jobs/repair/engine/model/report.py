"""The result of a repair, a preview or an Undo."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Collection
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from itertools import chain
from typing import Any

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.nearby import Nearby, NearbyValues
from jobs.repair.engine.model.row_list import RowList
from jobs.repair.engine.model.samples import Blocker, Sample
from jobs.repair.engine.model.table_counts import TableReport
from jobs.risks.found import FoundRisk
from jobs.runtime.interface import FailedAtTarget
from pgbr.util.text import MAX_NAMES_SHOWN, join_first, join_names, pluralize

MAX_SAMPLES = 20  # of each table, for its conflicts and for its other rows
MAX_TITLE_CHARS = 80
MAX_TABLES_SHOWN = 10
FIRST_JSON_TEXT = re.compile(r'\s*\{\s*"[^"]*"\s*:\s*("(?:[^"\\]|\\.)+")')
KINDS = ("deleted", "updated", "inserted")  # what a mistake did to a row
HOLDS_VALUE = 'it has the value of a returning row in "{}"'  # as a sample's `conflict`
# The fields of a `RepairReport` that are stored unencrypted, so none may contain row values.
RECORDED_FIELDS = (
    "tables", "conflicts", "blocked_seconds", "groups", "counters", "parts", "left_out", "referring",
    "sequence_statements", "skipped_kept", "edited_columns", "unselected", "nearby", "change_times", "needed",
    "doubted", "dependent", "outline", "partly_mergeable", "clearing", "audit_rows",
)  # fmt: skip
STOP_WRITERS = (
    "Stop the application's writers first, or run these statements now. A sequence was set back, so new rows "
    "take the keys of the rows that should come back."
)


@dataclass(frozen=True)
class TableOutline:
    """A table's part in the mistake. `pattern` selects it in options.

    `bookkeeping` are the changed columns that only record a row's last change, such as updated_at. One table
    is what the mistake was about, and has the `lead_kind` of that change. `parent_column` refers to the same
    table. If the table has no title, no children and no changed parent, `deleted_at_once` counts its updated
    rows that were deleted within seconds of the mistake. `prefix` starts the table's name, but does not say
    what its rows are. A table `is_log` if its name says that it records the changes of others.
    """

    name: str
    pattern: str = ""
    bookkeeping: list[str] = field(default_factory=list)
    lead_kind: str = ""
    parent_column: str = ""
    deleted_at_once: int = 0
    prefix: str = ""
    is_log: bool = False


@dataclass(frozen=True)
class Group:
    """The rows of a table with one kind of change, which is among `KINDS`.

    `columns` are those that were updated, or empty for a table's rarest combinations. `rows` includes the
    `conflicts`, and those that are `unchanged` because they already have their old state.
    """

    id: str
    table: str
    kind: str
    columns: list[str]
    rows: int
    conflicts: int = 0
    unchanged: int = 0

    def __str__(self) -> str:
        return f"{pluralize(self.rows, 'row')} of {self.table}: {self.change}"

    @property
    def change(self) -> str:
        """A phrase such as "deleted" or "price changed"."""
        if self.kind == "updated":
            return f"{join_names(self.columns) or 'other columns'} changed"
        return self.kind


@dataclass(frozen=True)
class CommonValue:
    """The value that the updates of the group with the ID `group` wrote most often, as in a `Sample`."""

    group: str
    column: str
    value: str | None


@dataclass(frozen=True)
class Conflict:
    """The rows of a table that cannot be changed for one reason, such as "changed later in price".

    `columns` are those that `Policy.keep_columns` would have to name to resolve the conflict. `blocked`
    counts the `rows` that have it only because they depend on a row with another conflict.
    """

    table: str
    reason: str
    rows: int
    columns: list[str] = field(default_factory=list)
    blocked: int = 0

    def __str__(self) -> str:
        return f"{pluralize(self.rows, 'row')} of {self.table}: {reasons.for_display(self.reason)}"

    @property
    def template(self) -> str:
        return reasons.template_of(self.reason)

    @property
    def is_blocked(self) -> bool:
        return self.blocked == self.rows

    @property
    def is_interleaved(self) -> bool:
        return self.template in reasons.INTERLEAVED_TEMPLATES

    @property
    def choices(self) -> list[str]:
        """The fields of `Policy` that can resolve the conflict, besides skipping it."""
        if self.template in reasons.CHOICES:
            return [reasons.CHOICES[self.template]]
        return ["keep_columns"] if self.columns else []


@dataclass(frozen=True)
class Unselected:
    """Changes like those of a set of transactions, which others made in one table at about the same time.

    The fields besides `rows` are a query for the row history. `columns` are those that the set updated.
    """

    table: str
    kind: str
    rows: int
    since: str
    until: str
    columns: list[str]


@dataclass(frozen=True)
class SkippedRows:
    """A table's rows with conflicts. Each has its action, its reason and its whole values in UTF-8."""

    table: str
    columns: list[str]
    rows: list[tuple[str, str, list[bytes | None]]]


@dataclass(frozen=True)
class RepairReport:
    """The counts leave out the rows with conflicts. `blocked_seconds` is how long the tables were locked.

    `counters` are the numeric columns in conflict, as SCHEMA.TABLE.COLUMN. `left_out` are the tables with
    changes that are not selected, and `referring` has patterns of other tables that refer to returning rows.
    `skipped_kept` counts the rows in `skipped`. `edited_columns` has, by table, the columns that
    `Policy.discard_edits` would have to name for all deleted rows to come back. `change_times` has, by table,
    the columns in conflict that only record when a row was last changed. Other rows may depend on those in
    conflict in the tables that are `needed`. In the `doubted` ones, new rows may have taken old keys. The
    rows to delete in the `dependent` ones may belong to inserted rows that stay because of a conflict.

    In the `partly_mergeable` columns of a table, keeping the later value keeps only the keys that clash.
    `clearing` are those of the `referring` tables in which a delete only clears the reference. `audit_rows`
    counts, by table, the inserted rows that log the mistake, whether they are kept or not.

    Only a preview has `blockers`, `groups`, `parts`, `nearby` and `sequence_statements`. A part has a table's
    deleted rows, its inserted rows, or the updates of one column. Unlike groups, parts are listed even if
    `Policy.groups` leaves them out.

    `outline` has the tables with parents first. Earlier releases recorded none. `risks` can have several of
    one name.

    Only `samples`, `blockers`, `common_values`, `notes`, `nearby_values`, `row_list` and `skipped` contain
    row values.
    """

    tables: list[TableReport]
    conflicts: list[Conflict] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    blocked_seconds: float = 0.0
    samples: list[Sample] = field(default_factory=list, repr=False)
    groups: list[Group] = field(default_factory=list)
    common_values: list[CommonValue] = field(default_factory=list, repr=False)
    counters: list[str] = field(default_factory=list)
    parts: list[Group] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    referring: list[str] = field(default_factory=list)
    sequence_statements: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list, repr=False)
    skipped: list[SkippedRows] = field(default_factory=list, repr=False)
    skipped_kept: int = 0
    edited_columns: dict[str, list[str]] = field(default_factory=dict)
    unselected: list[Unselected] = field(default_factory=list)
    nearby: Nearby = field(default_factory=Nearby)
    change_times: dict[str, list[str]] = field(default_factory=dict)
    needed: list[str] = field(default_factory=list)
    doubted: list[str] = field(default_factory=list)
    dependent: list[str] = field(default_factory=list)
    outline: list[TableOutline] = field(default_factory=list, compare=False)
    nearby_values: list[NearbyValues] = field(default_factory=list, repr=False)
    risks: list[FoundRisk] = field(default_factory=list)
    partly_mergeable: dict[str, list[str]] = field(default_factory=dict)
    clearing: list[str] = field(default_factory=list)
    audit_rows: dict[str, int] = field(default_factory=dict)
    blockers: list[Blocker] = field(default_factory=list, repr=False)
    row_list: RowList | None = field(default=None, repr=False, compare=False)

    @property
    def merged_risks(self) -> list[FoundRisk]:
        """The risks with one entry for each name, as a job records them."""
        merged: dict[str, FoundRisk] = {}
        for risk in self.risks:
            earlier = merged.get(risk.name) or FoundRisk(risk.name, "")
            remedy = earlier.remedy if risk.remedy in earlier.remedy else f"{earlier.remedy} {risk.remedy}"
            merged[risk.name] = replace(
                risk,
                message=f"{earlier.message} {risk.message}".strip(),
                objects=list(dict.fromkeys([*earlier.objects, *risk.objects])),
                count=earlier.count + risk.count,
                remedy=remedy.strip(),
            )
        return list(merged.values())

    @property
    def has_changes(self) -> bool:
        return any(table.has_changes for table in self.tables)

    @property
    def shown_tables(self) -> list[TableReport]:
        """The tables to list. If there are many, those with nothing to report would hide the others."""
        tables = sorted(self.tables, key=lambda table: self.place_of(table.name))
        if len(tables) <= MAX_TABLES_SHOWN:
            return tables
        return [table for table in tables if table != TableReport(table.name)]

    def place_of(self, name: str) -> int:
        """Return a table's position in the order in which tables are listed."""
        return self._places.get(name, len(self.outline))

    def outline_of(self, name: str) -> TableOutline:
        return self.outline[self._places[name]] if name in self._places else TableOutline(name)

    @cached_property
    def _places(self) -> dict[str, int]:
        return {table.name: place for place, table in enumerate(self.outline)}

    @property
    def lasting_conflicts(self) -> list[Conflict]:
        """The conflicts apart from those of rows that lived only for the moment, such as a session's."""
        return [conflict for conflict in self.conflicts if not self.is_passing(conflict)]

    def is_passing(self, conflict: Conflict) -> bool:
        is_at_once = conflict.rows <= self.outline_of(conflict.table).deleted_at_once
        return conflict.reason == reasons.DELETED_LATER and is_at_once and self.has_changes

    def of_groups(self, ids: Collection[str]) -> RepairReport:
        """Return the counts of only these groups. A conflict stays if it may be in one of them."""
        groups = [group for group in self.groups if group.id in ids]
        tables = []
        for table in self.tables:
            own = [group for group in groups if group.table == table.name]
            if own:
                tables.append(_count_groups(table, own))
        conflicts = []
        for conflict in self.conflicts:
            if any(_may_have(group, conflict) for group in groups):
                conflicts.append(conflict)
        return replace(self, tables=tables, conflicts=conflicts, groups=groups)

    @property
    def blocked_rows(self) -> int:
        return sum(conflict.blocked for conflict in self.conflicts)

    @property
    def conflict_rows(self) -> int:
        """The number of rows with a conflict, apart from the `blocked_rows` that only depend on those."""
        return sum(conflict.rows for conflict in self.conflicts) - self.blocked_rows

    @property
    def conflict_text(self) -> str:
        """The number of rows with conflicts, and their tables and reasons."""
        causes = [str(conflict) for conflict in self.conflicts if not conflict.is_blocked]
        listed = join_first(causes, MAX_NAMES_SHOWN, "; ")
        text = f"{pluralize(self.conflict_rows, 'row')} with conflicts ({listed})"
        if self.blocked_rows:
            text += f" and {pluralize(self.blocked_rows, 'dependent row')}"
        return text

    @property
    def discard_options(self) -> str:
        """The options that bring back the rows which were edited and then deleted, or ""."""
        names = sorted(set(chain(*self.edited_columns.values())))
        return " ".join(f"--discard-edit {shlex.quote(name)}" for name in names)

    @property
    def locking_text(self) -> str:
        """A sentence that says whether the repair is expected to block writers."""
        if any(one.added_columns for one in self.tables):
            return "The repair blocks reads and writes of the tables that get columns back, until it commits."
        needs_lock = any(one.deleted for one in self.tables)
        if any(one.is_created for one in self.tables):
            needs_lock = True  # A foreign key locks the table that it refers to.
        if self.conflicts and any(group.kind == "inserted" for group in self.groups):
            needs_lock = True  # Even a skipped delete is planned under the lock.
        if needs_lock or self.sequence_statements:
            return "The repair is expected to block writes to these tables and to those that they refer to."
        if any(one.updated for one in self.tables) or any(group.kind == "updated" for group in self.groups):
            return (
                "The repair normally locks only the rows that it changes. It blocks writes to the tables if "
                "one has a trigger or no key, if a key or a reference depends on a reverted column, or if "
                "the application keeps those rows busy."
            )
        return (
            "The repair normally locks no table, unless one has an INSERT trigger or no key. It does lock "
            "the parents of the returning rows against DELETE and FOR UPDATE."
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the counts as JSON, without warnings and samples."""
        values = asdict(replace(self, skipped=[], row_list=None))  # Those rows are too many to copy.
        return {name: values[name] for name in RECORDED_FIELDS}

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> RepairReport:
        """Return the report that `as_dict` recorded. The records of earlier releases lack some fields."""
        recorded = {name: values[name] for name in RECORDED_FIELDS if name in values}
        kinds = {
            "tables": TableReport,
            "conflicts": Conflict,
            "groups": Group,
            "parts": Group,
            "unselected": Unselected,
            "outline": TableOutline,
        }
        parsed: dict[str, Any] = {"nearby": Nearby.from_dict(values.get("nearby", {}))}
        for name, kind in kinds.items():
            parsed[name] = [kind(**one) for one in values.get(name, [])]
        return cls(**recorded | parsed)


def short_title(text: str) -> str:
    """Return a title as one line, cut if it is long."""
    text = " ".join(text.split())
    return text if len(text) <= MAX_TITLE_CHARS else f"{text[:MAX_TITLE_CHARS]}…"


def readable_title(text: str) -> str:
    """Return a `short_title`. Of a JSON object, such as a name in several languages, take the first text."""
    if member := FIRST_JSON_TEXT.match(text):
        with suppress(ValueError):
            text = json.loads(member[1])
    return short_title(text.encode(errors="replace").decode())


def _may_have(group: Group, conflict: Conflict) -> bool:
    if group.table != conflict.table or not group.conflicts:
        return False
    if group.columns and conflict.columns:
        return not set(group.columns).isdisjoint(conflict.columns)
    return True


def _count_groups(table: TableReport, groups: list[Group]) -> TableReport:
    reverted = dict.fromkeys(KINDS, 0)
    for group in groups:
        reverted[group.kind] += group.rows - group.conflicts - group.unchanged
    return replace(
        table,
        inserted=reverted["deleted"],
        updated=reverted["updated"],
        deleted=reverted["inserted"],
        unchanged=sum(group.unchanged for group in groups),
        conflicts=sum(group.conflicts for group in groups),
        merged=0,  # The groups do not count these.
    )


class HasConflicts(FailedAtTarget):
    """Nothing was changed, because some rows have conflicts."""

    def __init__(self, message: str, report: RepairReport, **values: Any) -> None:
        super().__init__(message, **values)
        self.report = report
