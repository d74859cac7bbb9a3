"""The list of tables on a preview's page, each with its counts, its rows' titles and its samples."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dashboard.pages.repair.decision import TableBoxes
from dashboard.pages.repair.samples import SampleTable, sample_tables
from jobs.repair.engine.model.headline import short_name, titles_of
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.table_counts import TableReport
from pgbr.util.groups import group_by

MAX_UNFOLDED = 6
MAX_OPEN_ROWS = 5


class Titles(NamedTuple):
    texts: list[str]
    are_of_parents: bool


@dataclass(frozen=True)
class TableLine:
    counts: TableReport
    rows: list[Sample]
    choice: TableBoxes | None
    bookkeeping: list[str]
    is_open: bool
    blocked: int

    @property
    def name(self) -> str:
        return short_name(self.counts.name)

    @property
    def samples(self) -> list[SampleTable]:
        return sample_tables(self.rows, self.bookkeeping)

    @property
    def planned_titles(self) -> Titles:
        return _titles([row for row in self._planned_rows if row.action != "delete"])

    @property
    def deleted_titles(self) -> Titles:
        return _titles([row for row in self._planned_rows if row.action == "delete"])

    @property
    def _planned_rows(self) -> list[Sample]:
        return [row for row in self.rows if not (row.conflict or row.stays)]

    @property
    def conflict_titles(self) -> Titles:
        return _titles([row for row in self.rows if row.conflict and not row.stays])

    @property
    def in_conflict(self) -> str:
        """A phrase such as "1 in conflict, 98 blocked"."""
        counts = {"in conflict": self.counts.conflicts - self.blocked, "blocked": self.blocked}
        return ", ".join(f"{rows:,} {state}" for state, rows in counts.items() if rows)

    @property
    def planned(self) -> list[str]:
        """Phrases such as "12 to bring back". The rows to delete follow with their own titles."""
        counts = self.counts
        verbs = {"bring back": counts.inserted, "restore": counts.updated}
        phrases = ["is created again"] if counts.is_created else []
        phrases += [f"{rows:,} to {verb}" for verb, rows in verbs.items() if rows]
        phrases += [f"gets back the column {name}" for name in counts.added_columns]
        if counts.merged:
            phrases.append(f"{counts.merged:,} merged with later edits")
        if counts.unchanged:
            phrases.append(f"{counts.unchanged:,} unchanged")
        return phrases


def _titles(rows: list[Sample]) -> Titles:
    if own := titles_of(row for row in rows if row.title and not row.has_parents_title):
        return Titles(own, are_of_parents=False)
    return Titles(titles_of(row for row in rows if row.has_parents_title), are_of_parents=True)


def table_lines(
    report: RepairReport, samples: Sequence[Sample], choices: Sequence[TableBoxes], opened: str
) -> list[TableLine]:
    """Return the tables with parents first. The headline is about updated rows of the table `opened`."""
    by_name = {choice.name: choice for choice in choices}
    counts = {table.name: table for table in report.tables}
    names = dict.fromkeys([*(table.name for table in report.shown_tables), *by_name])
    samples_of = group_by(samples, lambda sample: sample.table)
    conflicts_of = group_by(report.conflicts, lambda conflict: conflict.table)
    names |= dict.fromkeys(samples_of)
    lines = []
    for name in sorted(names, key=report.place_of):
        own = samples_of[name]
        table = counts.get(name, TableReport(name))
        choice = by_name.get(name)
        if table == TableReport(name) and not (choice or own):
            continue
        is_open = _needs_values(own, is_subject=name == opened)
        blocked = sum(conflict.blocked for conflict in conflicts_of[name])
        lines.append(TableLine(table, own, choice, report.outline_of(name).bookkeeping, is_open, blocked))
    return lines


def _needs_values(samples: list[Sample], *, is_subject: bool) -> bool:
    """Return whether a table's samples start open. Many titles say enough, but keys do not."""
    if any(sample.action == "none" for sample in samples):
        return True
    return is_subject and sum(bool(sample.title) for sample in samples) <= MAX_OPEN_ROWS


def unfolded_count(lines: Sequence[TableLine], *, must_choose: bool) -> int:
    """Return how many of the first lines are shown. No line that needs attention is folded."""
    if must_choose or len(lines) <= MAX_UNFOLDED + 1:
        return len(lines)
    opened = [place for place, line in enumerate(lines, 1) if line.is_open]
    return max([MAX_UNFOLDED, *opened])
