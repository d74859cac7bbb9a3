"""The sample rows of a repair, arranged as tables with one line per row."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from jobs.repair.engine.model.conventions import bookkeeping_of
from jobs.repair.engine.model.reasons import for_display
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.value_parts import MAX_PARTS, ValuePart

ACTIONS = {"insert": "Insert", "update": "Update", "delete": "Delete", "none": "No change"}


@dataclass(frozen=True)
class Cell:
    """One value of a sample row. It shows `old` and `current` if it `is_marked` or `is_kept`.

    A marked value is changed back or in conflict. A kept one has a later write that stays. If it has
    `parts`, those are shown instead of the whole value.
    """

    column: str
    old: str | None
    current: str | None
    is_marked: bool = False
    is_kept: bool = False
    parts: Sequence[ValuePart] = ()

    @property
    def shown_parts(self) -> Sequence[ValuePart]:
        return self.parts[:MAX_PARTS]


@dataclass(frozen=True)
class SampleRow:
    action: str
    conflict: str
    cells: list[Cell]
    parent_title: str


@dataclass(frozen=True)
class SampleTable:
    name: str
    columns: list[str]
    identifying: list[str]
    rows: list[SampleRow]


def sample_tables(samples: Sequence[Sample], bookkeeping: Collection[str] = ()) -> list[SampleTable]:
    """The `bookkeeping` columns are left out if each row has another change, and no conflict."""
    tables: dict[tuple[str, ...], list[Sample]] = {}
    for sample in samples:
        tables.setdefault((sample.table, *sample.columns), []).append(sample)
    return [_table(rows, bookkeeping) for rows in sorted(tables.values(), key=_urgency, reverse=True)]


def _urgency(samples: list[Sample]) -> tuple[bool, bool]:
    """The page folds the later tables, so those with conflicts come first."""
    conflicts = [sample for sample in samples if sample.conflict]
    return any(sample.stays for sample in conflicts), bool(conflicts)


def _table(samples: list[Sample], bookkeeping: Collection[str]) -> SampleTable:
    first = samples[0]
    cells = [_cells(sample) for sample in samples]
    columns = _columns(samples, cells)
    if not any(sample.conflict or set(sample.changed) <= set(bookkeeping) for sample in samples):
        columns = [name for name in columns if name not in bookkeeping]
    rows = []
    for sample, row in zip(samples, cells, strict=True):
        conflict = for_display(sample.conflict or "")
        rows.append(
            SampleRow(_action(sample), conflict, [row[name] for name in columns], sample.parents_title)
        )
    return SampleTable(first.table, columns, first.key and _leading(first), rows)


def _columns(samples: list[Sample], cells: list[dict[str, Cell]]) -> list[str]:
    """Put the key and the title first, and the most marked columns next, so that a wide row is readable."""
    first = samples[0]
    marks = Counter[str]()
    kept: set[str] = set()
    for row in cells:
        marks.update(name for name, cell in row.items() if cell.is_marked)
        kept.update(name for name, cell in row.items() if cell.is_kept)
    leading = _leading(first)
    others = [name for name in first.columns if name not in leading]
    if first.key and all(sample.title and sample.action == "update" for sample in samples):
        # The title tells which row it is, so the columns that nobody has changed add nothing.
        others = [name for name in others if name in marks or name in kept]
    others.sort(key=lambda name: (bool(bookkeeping_of(name)), -marks[name]))
    return [name for name in leading if name in first.columns] + others


def _leading(sample: Sample) -> list[str]:
    return list(dict.fromkeys([*sample.key, *sample.title_columns[:1]]))


def _action(sample: Sample) -> str:
    if sample.stays:
        return "Conflicting row" if sample.conflict else "Newer row, stays"
    return ACTIONS[sample.action]


def _cells(sample: Sample) -> dict[str, Cell]:
    if not (sample.old and sample.current):
        values = sample.old or sample.current or [None] * len(sample.columns)
        return {name: Cell(name, value, value) for name, value in zip(sample.columns, values, strict=True)}
    cells = {}
    for name, old, current in zip(sample.columns, sample.old, sample.current, strict=True):
        # Long values are cut, so they can differ although they look the same.
        if name in sample.changed or (old != current and sample.action != "update"):
            cells[name] = Cell(name, old, current, is_marked=True, parts=sample.parts_of(name))
        else:
            cells[name] = Cell(name, old, current, is_kept=old != current)
    return cells
