"""The checkboxes on a preview's page, which select the changes to revert and resolve conflicts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from django.http import QueryDict

from dashboard.pages.repair.forms import BOOKKEEPING
from dashboard.pages.repair.questions import (
    LEAVE,
    RESTORE,
    Answer,
    Remedy,
    counter_option,
    is_question,
    questions_of,
)
from jobs.errors import ServiceError
from jobs.models import RestoreJob
from jobs.repair.engine.model.advice import PASSING, Advice
from jobs.repair.engine.model.conventions import MIGRATION_TABLES
from jobs.repair.engine.model.headline import short_name, titles_of
from jobs.repair.engine.model.reasons import PARENT_SKIPPED
from jobs.repair.engine.model.report import CommonValue, Conflict, Group, RepairReport
from jobs.repair.engine.model.samples import Blocker, Sample
from jobs.repair.engine.planning.policy import CHOICES, Policy
from jobs.repair.orders.order import recorded_report
from pgbr.util.groups import group_by
from pgbr.util.text import join_names, pluralize

ON = "on"  # The value of a switch.
# More transactions were selected in bulk, and a run of similar ones can include the application's writes.
MAX_TICKED_TRANSACTIONS = 20
MAX_OPEN_CONFLICTS = 4
RESTORE_INSTEAD = (
    "Choose “Restore” above, correct the rows in the application, or first revert their later changes."
)
# These choices change which rows are written, or how. Skipping conflicts only leaves out the listed rows.
REMEDIES = [name for name in CHOICES if name not in ("groups", "leave_out", "skip_conflicts")]
MERGING = "merge_values"
AUDIT = "keep_audit_rows"
DELETE_AUDIT = "delete_audit_rows"
DEFAULT_REMEDIES = [(name, ON) for name, choice in CHOICES.items() if choice.is_on]
REMEDY_LABELS = {
    "keep_columns": "Keep the later values of",
    "adjust_columns": "Adjust",
    "discard_edits": "Discard the edits of",
}


@dataclass(frozen=True)
class Box:
    """A checkbox. `is_shown` says that the rows on the page were previewed with it ticked."""

    name: str
    value: str
    label: str
    is_ticked: bool = False
    is_shown: bool = False
    help: str = ""
    rows: int = 0
    common: CommonValue | None = None


@dataclass(frozen=True)
class TableBoxes:
    name: str
    boxes: list[Box]
    records_migrations: bool


@dataclass(frozen=True)
class ConflictLine:
    conflict: Conflict
    remedy: str
    boxes: list[Box]
    is_folded: bool
    titles: list[str]
    is_passing: bool
    in_the_way: Blocker | None


class Decision:
    """A job's previewed selection, and the ticked one, which is the posted `data` or the proposal."""

    def __init__(self, row: RestoreJob, data: QueryDict | None = None) -> None:
        self._repair = row.repair_record
        self._report = recorded_report(self._repair.result) or RepairReport([])
        self._policy = Policy.from_dict(self._repair.options)
        self.parts = _offered_parts(self._report, self._policy)
        self._all_ids = {part.id for part in self.parts}
        self._shown_ids = self._all_ids.intersection(self._policy.groups or self._all_ids)
        self._shown_ids.difference_update(self._policy.leave_out)
        self._shown_remedies = list(_remedies_in(self._policy))
        self._ids = self._shown_ids if self._policy.groups else self._proposed_ids() & self._shown_ids
        self.advice = Advice(self._report)
        self._remedies = list(self._shown_remedies)
        self.questions = questions_of(self._report)
        self.answers: dict[str, Answer] = {}
        self._others = [one for one in self._report.conflicts if not is_question(self._report, one)]
        self.skips_conflicts = self._policy.skip_conflicts
        self.has_choice = len(self.parts) > 1 or self._ids != self._all_ids
        self.must_choose = self._ids != self._all_ids
        self.has_no_ticks = self.must_choose and not self._ids
        if data is not None:
            self._read(data)

    @property
    def is_shown(self) -> bool:
        """Whether the job has previewed exactly what is ticked. Nothing else may be applied."""
        return self._ids == self._shown_ids and set(self._remedies) == set(self._shown_remedies)

    @property
    def instead_of_skipping(self) -> str:
        for question in self.questions:
            if any(answer.value == RESTORE for answer in question.answers):
                return RESTORE_INSTEAD
        return self.advice.instead_of_skipping or "Resolve them as proposed under the conflicts."

    def policy(self, *, applies: bool) -> dict[str, Any]:
        """Return the ticked fields of `Policy`. Raises `ServiceError` if they select or resolve nothing."""
        if self.parts and not self._ids:
            raise ServiceError("Select at least one change to revert.")
        self._refuse_contradictions()
        is_answered = bool(self.questions) and len(self.answers) == len(self.questions)
        leaves_all = is_answered and all(map(self._is_skipped_anyway, self._others))
        skips = self.skips_conflicts or (applies and leaves_all)
        values: dict[str, Any] = {"skip_conflicts": skips, "groups": sorted(self._ids)}
        if applies or not self.parts:
            values["groups"] = self._policy.groups
        elif self._ids == self._all_ids == self._proposed_ids() and self._report.parts:
            values["groups"] = ()  # The job is then not recorded as a partial one.
        values["leave_out"] = [one for one in self._policy.leave_out if applies or one not in self._all_ids]
        for name, value in self._remedies:
            values.setdefault(name, []).append(value)
        return values

    def _refuse_contradictions(self) -> None:
        """A column is kept or adjusted in all rows of its table, including those of other questions."""
        resolved = self._resolved_columns()
        remedies = set(self._remedies)
        for question in self.questions:
            answer = self.answers.get(question.name)
            is_left = answer is not None and answer.value == LEAVE
            is_overruled = is_left and set(question.columns) <= resolved[question.table]
            if is_overruled or any(
                self._keeps_and_adjusts(remedies, question.table, name) for name in question.columns
            ):
                raise ServiceError(
                    f"Your other answer about {question.table} also applies to the rows in which "
                    f"{question.column_names} changed, because it is about whole columns. Answer both alike."
                )

    def _keeps_and_adjusts(self, remedies: set[Remedy], table: str, column: str) -> bool:
        keeping = "keep_columns", self.advice.column_option(table, column)
        adjusting = "adjust_columns", counter_option(self._report, table, column)
        return keeping in remedies and adjusting in remedies

    def _resolved_columns(self) -> dict[str, set[str]]:
        """Return by table the columns whose conflicts the answers resolve."""
        columns = defaultdict[str, set[str]](set)
        for question in self.questions:
            if question.name in self.answers:
                columns[question.table].update(self.answers[question.name].columns)
        return columns

    def tables(self, common_values: Sequence[CommonValue]) -> list[TableBoxes]:
        common = {value.group: value for value in common_values}
        boxes: dict[str, list[Box]] = {}
        for part in self.parts:
            box = Box("group", part.id, part.change, part.id in self._ids, part.id in self._shown_ids)
            bookkeeping = self._report.outline_of(part.table).bookkeeping
            if not (part.columns and set(part.columns) <= set(bookkeeping)):
                box = replace(box, rows=part.rows, common=common.get(part.id))
            boxes.setdefault(part.table, []).append(box)
        for table, own in boxes.items():
            if len(own) > 1 and not any(box.is_ticked for box in own):
                own.append(Box("table", table, "all of these"))
        return [TableBoxes(table, own, _records_migrations(table)) for table, own in boxes.items()]

    def conflicts(self, samples: Sequence[Sample], blockers: Sequence[Blocker]) -> list[ConflictLine]:
        """Return the conflicts that are no questions, and do not only follow from another's.

        A checkbox that resolves several is beside the first.
        """
        offered = set(self._shown_remedies)
        found: list[ConflictLine] = []
        by_conflict = {(blocker.table, blocker.reason): blocker for blocker in blockers}
        samples_of = group_by(samples, lambda sample: (sample.table, sample.conflict))
        for conflict in sorted(self._others, key=self._urgency):
            if conflict.is_blocked:
                continue
            remedies = [remedy for remedy in self._remedies_for(conflict) if remedy not in offered]
            offered.update(remedies)
            boxes = [self._remedy_box(*remedy) for remedy in remedies]
            is_folded = len(found) >= MAX_OPEN_CONFLICTS and not boxes
            remedy = "" if boxes and conflict.choices else self.advice.remedy(conflict)
            own = samples_of[conflict.table, conflict.reason]
            titles = titles_of(sample for sample in own if sample.title)
            is_passing = self._is_skipped_anyway(conflict)
            if is_passing:
                remedy = f"{PASSING} They stay deleted, and do not stop the repair."
            blocker = by_conflict.get((conflict.table, conflict.reason))
            found.append(ConflictLine(conflict, remedy, boxes, is_folded, titles, is_passing, blocker))
        return found

    def _is_skipped_anyway(self, conflict: Conflict) -> bool:
        return self._policy.keep_bookkeeping and self._report.is_passing(conflict)

    def _urgency(self, conflict: Conflict) -> tuple[bool, int]:
        return conflict.template == PARENT_SKIPPED, self._report.place_of(conflict.table)

    def _bookkeeping_box(self) -> Box:
        """Return the switch for the bookkeeping columns. It has no label if the mistake changed none."""
        names: list[str] = []
        for table in self._report.outline:
            names += [name for name in table.bookkeeping if name not in names]
        label = f"Keep later changes of {join_names(names)}" if names else ""
        return replace(self._remedy_box(BOOKKEEPING, ON), label=label, help="")

    def _merging_box(self) -> Box:
        """Return the switch for merging. It has no label while it is on and has merged nothing."""
        box = replace(self._remedy_box(MERGING, ON), help="")
        rows = sum(table.merged for table in self._report.tables)
        if rows:
            return replace(
                box, label=f"Keep later edits of other keys and lines, in {pluralize(rows, 'row')}"
            )
        return replace(box, label="") if box.is_shown or not self._report.conflicts else box

    def _audit_box(self) -> Box:
        """Return the checkbox that turns `keep_audit_rows` off. It has no label if there are no such rows."""
        keeping = self._remedy_box(AUDIT, ON)
        rows = self._report.audit_rows
        label = ""
        if rows:
            tables = join_names([short_name(table) for table in rows])
            label = f"Also delete {pluralize(sum(rows.values()), 'audit row')} of the mistake from {tables}"
        return Box(DELETE_AUDIT, ON, label, not keeping.is_ticked, not keeping.is_shown)

    def default_boxes(self) -> list[Box]:
        """Return the checkboxes of the choices that are on by default. One without a label is hidden."""
        return [self._bookkeeping_box(), self._merging_box(), self._audit_box()]

    def earlier_remedies(self) -> list[Box]:
        """Return the remedies that the job has used, so that they can be cleared."""
        remedies = [remedy for remedy in self._shown_remedies if remedy not in DEFAULT_REMEDIES]
        return [replace(self._remedy_box(*remedy), help="") for remedy in remedies]

    def _read(self, data: QueryDict) -> None:
        if self.has_choice:
            self._ids = set(data.getlist("group"))
            whole_tables = set(data.getlist("table"))
            self._ids.update(part.id for part in self.parts if part.table in whole_tables)
        if "keep_inserts" in data:
            self._ids = self._ids - {part.id for part in self.parts if part.kind == "inserted"}
        self._remedies = []
        for name in REMEDIES:
            self._remedies += [(name, value) for value in data.getlist(name)]
        if DELETE_AUDIT not in data:
            self._remedies.append((AUDIT, ON))
        for question in self.questions:
            for answer in question.answers:
                if answer.value == data.get(question.name):
                    self.answers[question.name] = answer
                    self._remedies += answer.remedies
        if "adjust_counts" in data:
            self._remedies += [("adjust_columns", name) for name in self.advice.counts]
        self.skips_conflicts = bool(data.get("skip_conflicts"))

    def _proposed_ids(self) -> set[str]:
        """Return the parts to tick at first, which are none if intended changes can be among them."""
        is_mixed_set = len(self._repair.transactions) > MAX_TICKED_TRANSACTIONS and len(self.parts) > 1
        # Whoever has gone through a set's transactions, or through the rows of the only part, has chosen.
        has_chosen = self._policy.leave_out and (self._repair.transactions or len(self.parts) == 1)
        if (self._repair.until or is_mixed_set) and not has_chosen:
            return set()
        # A migration's record goes back together with what the migration dropped.
        reverts_drop = any(table.is_created or table.added_columns for table in self._report.tables)
        return {part.id for part in self.parts if reverts_drop or not _records_migrations(part.table)}

    def _remedies_for(self, conflict: Conflict) -> Iterator[Remedy]:
        for column in conflict.columns:
            yield "keep_columns", self.advice.column_option(conflict.table, column)
            if counter := counter_option(self._report, conflict.table, column):
                yield "adjust_columns", counter
        if conflict.table in self._report.doubted and "trust_keys" not in conflict.choices:
            yield "trust_keys", ON
        for name in conflict.choices:
            if CHOICES[name].is_switch:
                yield name, ON
            elif name == "discard_edits":
                for column in self._report.edited_columns[conflict.table]:
                    yield name, column

    def _remedy_box(self, name: str, value: str) -> Box:
        label = CHOICES[name].label
        if not CHOICES[name].is_switch:
            label = f"{REMEDY_LABELS.get(name, f'{label}:')} {value}"
        is_ticked, is_shown = (name, value) in self._remedies, (name, value) in self._shown_remedies
        return Box(name, value, label, is_ticked, is_shown, CHOICES[name].help)


def _offered_parts(report: RepairReport, policy: Policy) -> list[Group]:
    """Return the parts, and any groups that a command has selected. Earlier releases stored only groups."""
    parts = {part.id: part for part in report.parts}
    for group in report.groups:
        if group.id in policy.groups or not report.parts:
            parts.setdefault(group.id, group)
    return list(parts.values())


def _remedies_in(policy: Policy) -> Iterator[Remedy]:
    for name in REMEDIES:
        chosen = getattr(policy, name)
        if not CHOICES[name].is_switch:
            yield from ((name, value) for value in chosen)
        elif chosen:
            yield name, ON


def _records_migrations(table: str) -> bool:
    return table.partition(".")[2] in MIGRATION_TABLES
