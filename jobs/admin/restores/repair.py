"""Template context for the page of a repair or its preview."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from django.http import HttpRequest

from jobs.admin.common.base import current_user
from jobs.admin.common.option_labels import REPAIR_LABELS
from jobs.admin.restores.detail import describe_recovery
from jobs.errors import Conflict
from jobs.models import RestoreJob
from jobs.models.history import PREVIEW
from jobs.repair import stored
from jobs.repair.access import may_see_values, view_rows
from jobs.repair.order import CANNOT_TELL, REPAIR_FIELDS, recorded_report
from jobs.restore.rows.report import Sample

LIVE_HEADER = "X-Pgbr-Live"  # It marks a background refresh.
ACTIONS = {"insert": "Insert", "update": "Update", "delete": "Delete", "none": "No change"}
LISTS = {
    "tables": "table",
    "columns": "column",
    "where_columns": "where",
    "keep_tables": "keep-table",
    "keep_columns": "keep-column",
}


@dataclass(frozen=True)
class Cell:
    """One column of a sample row. `note` says why it is highlighted, or that a later write stays."""

    name: str
    old: str | None
    current: str | None
    is_marked: bool
    note: str


@dataclass(frozen=True)
class SampleRow:
    sample: Sample

    @property
    def action(self) -> str:
        return ACTIONS[self.sample.action]

    @property
    def key(self) -> str:
        """The identifying values, such as "id = 42", or the first column's if the table has no key."""
        sample = self.sample
        values = dict(zip(sample.columns, sample.old or sample.current or (), strict=False))
        names = [name for name in sample.key or sample.columns[:1] if name in values]
        return ", ".join(f"{name} = {'NULL' if values[name] is None else values[name]}" for name in names)

    @property
    def cells(self) -> list[Cell]:
        """The key, then the highlighted columns, then the others, so that a wide row starts with its news."""
        return sorted(self._cells(), key=lambda cell: (cell.name not in self.sample.key, not cell.is_marked))

    def _cells(self) -> Iterator[Cell]:
        sample = self.sample
        absent: list[str | None] = [None] * len(sample.columns)
        has_both = bool(sample.old and sample.current)
        values = zip(sample.columns, sample.old or absent, sample.current or absent, strict=True)
        for name, old, current in values:
            differs = has_both and old != current
            # Long values are cut, so they can differ although they look the same.
            if name in sample.changed or (differs and sample.action != "update"):
                yield Cell(name, old, current, is_marked=True, note="differs")
            else:
                yield Cell(name, old, current, is_marked=False, note="later write, kept" if differs else "")


def repair_context(request: HttpRequest, row: RestoreJob) -> dict[str, Any]:
    """Return the request, the counts and, for those who may see them, the sample rows.

    Each view of the rows is audited, so a background refresh leaves them out.
    """
    repair, user = row.repair or {}, current_user(request)
    report, until = recorded_report(repair), stored.available_until(row) if row.completed_at else None
    is_pending = report is not None and (row.mode == PREVIEW or repair["stopped_by_conflicts"])
    may_see = may_see_values(row, user)
    context = {
        "repair": repair,
        "recovery": describe_recovery(row),
        "report": report,
        "reversal": recorded_report(repair, "undo"),
        "is_pending": is_pending,
        "available_until": until,
        "may_see_values": may_see,
        "can_apply": is_pending and may_see and until is not None,
        "caveat": CANNOT_TELL,
        "choices": list(_describe_choices(row)),
    }
    if until and may_see and LIVE_HEADER not in request.headers:
        with suppress(Conflict):  # They expired just now.
            values = view_rows(row, by=user)
            # Once a repair is applied, only the skipped rows still look like their samples.
            shown = (sample for sample in values.samples if is_pending or sample.conflict)
            tables = groupby(shown, lambda sample: sample.table)
            context |= {
                "values": values,
                "samples": [(name, list(map(SampleRow, rows))) for name, rows in tables],
            }
    return context


def _describe_choices(row: RestoreJob) -> Iterator[tuple[str, object]]:
    """Yield the label and value of each option that was set, with only the columns of a filter."""
    repair = row.repair or {}
    for key, flag in LISTS.items():
        if repair.get(key):
            yield REPAIR_LABELS[flag], ", ".join(repair[key])
    if repair.get("skip_conflicts"):
        yield REPAIR_LABELS["skip-conflicts"], "yes"
    yield from ((field.label, row.flags[field.name]) for field in REPAIR_FIELDS if field.name in row.flags)
