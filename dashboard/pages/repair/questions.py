"""The question that a preview asks about updated rows whose columns were changed again after the mistake."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from os.path import commonprefix

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.advice import Advice
from jobs.repair.engine.model.headline import short_name
from jobs.repair.engine.model.report import Conflict, Group, RepairReport
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.planning.policy import CHOICES
from jobs.row_history.display import Excerpt, excerpt
from pgbr.util.groups import group_by
from pgbr.util.text import join_names

LEAVE = "leave"
RESTORE = "restore"
MAX_ROWS = 5

Remedy = tuple[str, str]  # A field of `Policy`, and one of its values.


@dataclass(frozen=True)
class Answer:
    """It resolves the conflicts in `columns` with the `remedies`. Leaving the rows has neither."""

    value: str
    label: str
    help: str = ""
    columns: Sequence[str] = ()
    remedies: Sequence[Remedy] = ()


@dataclass(frozen=True)
class ValueLine:
    """A column of a row, with its values before the mistake, after it, and now.

    If it has a `part`, they are those of that key or line.
    """

    row: Sample
    column: str
    values: list[Excerpt]
    part: str = ""


@dataclass(frozen=True)
class Question:
    """`name` is that of its radio buttons."""

    name: str
    table: str
    columns: list[str]
    conflicts: list[Conflict]
    answers: list[Answer]

    @property
    def rows(self) -> int:
        return sum(conflict.rows for conflict in self.conflicts)

    @property
    def short_table(self) -> str:
        return short_name(self.table)

    @property
    def column_names(self) -> str:
        return join_names(self.columns)

    @property
    def is_interleaved(self) -> bool:
        return any(conflict.is_interleaved for conflict in self.conflicts)

    def value_lines(self, samples: Sequence[Sample]) -> list[ValueLine]:
        own_reasons = {conflict.reason for conflict in self.conflicts}
        own = [sample for sample in samples if sample.table == self.table and sample.conflict in own_reasons]
        lines = []
        for sample in own[:MAX_ROWS]:
            for name in self.columns:
                parts = [part for part in sample.parts_of(name) if part.was_changed_again]
                for part in parts[:MAX_ROWS]:
                    values = _excerpts([part.old, part.written, part.current])
                    lines.append(ValueLine(sample, name, values, part.name))
                if name in sample.columns and not parts:
                    lines.append(ValueLine(sample, name, _three_values(sample, name)))
        return lines


def _three_values(sample: Sample, name: str) -> list[Excerpt]:
    """An earlier release has not stored the value after the mistake."""
    place = sample.columns.index(name)
    sides = [sample.old, sample.written, sample.current]
    excerpts = iter(_excerpts([side[place] for side in sides if side]))
    return [next(excerpts) if side else Excerpt(None, is_unread=True) for side in sides]


def _excerpts(values: list[str | None]) -> list[Excerpt]:
    difference = len(commonprefix([value or "" for value in values]))  # noqa: RUF071  # not paths
    return [excerpt(value, difference) for value in values]


def is_question(report: RepairReport, conflict: Conflict) -> bool:
    """A row whose key may have been reused is perhaps another row, and so has other remedies."""
    is_later_write = bool(conflict.columns) and conflict.template in ("", reasons.BOTH_CHANGED)
    return is_later_write and conflict.table not in report.doubted


def questions_of(report: RepairReport) -> list[Question]:
    """Return one question for each table and set of columns, with parents first."""
    by_columns: dict[tuple[str, frozenset[str]], list[Conflict]] = {}
    for conflict in sorted(report.conflicts, key=lambda one: report.place_of(one.table)):
        if is_question(report, conflict):
            by_columns.setdefault((conflict.table, frozenset(conflict.columns)), []).append(conflict)
    questions = []
    groups_of = group_by(report.groups, lambda group: group.table)
    skipping_harms = bool(Advice(report).against_skipping)
    for number, conflicts in enumerate(by_columns.values()):
        first = conflicts[0]
        others = _other_columns(report, groups_of[first.table], first.table, first.columns)
        answers = list(_answers(report, first.table, first.columns, others, skipping_harms=skipping_harms))
        questions.append(Question(f"answer-{number}", first.table, first.columns, conflicts, answers))
    return questions


def _answers(
    report: RepairReport, table: str, columns: list[str], others: list[str] | None, *, skipping_harms: bool
) -> Iterator[Answer]:
    advice = Advice(report)
    partly = [name for name in columns if name in report.partly_mergeable.get(table, ())]
    if others is not None or partly:
        label = _restore_label(columns, others or [], partly)
        remedies = [("keep_columns", advice.column_option(table, name)) for name in columns]
        yield Answer(RESTORE, label, columns=columns, remedies=remedies)
    yield Answer(LEAVE, "Leave as it is now", "Not advised." if skipping_harms or partly else "")
    yield from _adjusting_answers(report, table, columns)


def _adjusting_answers(report: RepairReport, table: str, columns: list[str]) -> Iterator[Answer]:
    counters = {name: option for name in columns if (option := counter_option(report, table, name))}
    if counters:
        remedies = [("adjust_columns", option) for option in counters.values()]
        caution = CHOICES["adjust_columns"].help
        yield Answer("adjust", f"Adjust {join_names(counters)}", caution, list(counters), remedies)
    if len(counters) > 1:
        for name, option in counters.items():
            yield Answer(f"adjust {name}", f"Adjust only {name}", "", [name], [("adjust_columns", option)])


def _restore_label(columns: list[str], others: list[str], partly: list[str]) -> str:
    if not partly:
        return (
            f"Restore {join_names(others) or 'the other columns'}, and keep the later {join_names(columns)}"
        )
    restored = join_names([*others, f"the other keys of {join_names(partly)}"])
    return f"Restore {restored}, and keep what was changed again"


def _other_columns(
    report: RepairReport, of_table: list[Group], table: str, columns: list[str]
) -> list[str] | None:
    """Return the other columns that the mistake changed: None if there are none, and [] if unknown."""
    groups = [one for one in of_table if one.kind == "updated" and one.conflicts]
    if not groups or not all(group.columns for group in groups):
        return []
    left_out = {*columns, *report.outline_of(table).bookkeeping}
    others: list[str] = []
    for group in groups:
        if not set(columns).isdisjoint(group.columns):
            others += [name for name in group.columns if name not in left_out and name not in others]
    return others or None


def counter_option(report: RepairReport, table: str, column: str) -> str:
    """Return the value with which a column is adjusted, or "" if that is not offered."""
    for counter in report.counters:  # Unlike a conflict's names, these are quoted.
        if counter.replace('"', "") == f"{table}.{column}".replace('"', ""):
            return counter
    return ""
