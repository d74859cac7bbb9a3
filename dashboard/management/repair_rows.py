"""The rows of a repair, its preview or a row history, for the commands that wait for one."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.utils import InterfaceError, OperationalError

from dashboard.management.base import JobCommand
from dashboard.management.history_text import format_history, format_provisional, format_recovery
from dashboard.management.text import format_table, printable
from jobs.errors import ServiceError
from jobs.history.listing import JobView
from jobs.kinds import ROW_HISTORY
from jobs.models.history import Status
from jobs.repair.checks.permissions import RowValues, find_repair, view_rows
from jobs.repair.engine.model.reasons import for_display
from jobs.repair.engine.model.report import CommonValue, Group, Sample
from jobs.repair.orders.order import recorded_report
from jobs.row_history.stored import StoredHistory, find_history, view_history, view_provisional
from pgbr.logs import escape_controls


class RowsCommand(JobCommand):
    """A command that adds a finished job's sample rows to its result, if the user may see them."""

    _values: RowValues | None = None
    _history: StoredHistory | None = None
    _recovery: Sequence[str] = ()
    _is_unfolded = False
    _awaits_provisional = False

    def shows_rows(self, options: Mapping[str, Any]) -> bool:
        return bool(options["wait"])

    def wait_for(
        self, job_id: UUID, user: User, options: Mapping[str, Any], check: Callable[[], object] = str
    ) -> JobView:
        self._awaits_provisional = not (options["json"] or options.get("ids"))

        def check_and_show() -> None:
            check()
            if self._awaits_provisional:
                with suppress(OperationalError, InterfaceError):  # The wait continues through an outage.
                    self._print_provisional(job_id, user)

        return super().wait_for(job_id, user, options, check_and_show)

    def _print_provisional(self, job_id: UUID, user: User) -> None:
        try:
            result = view_provisional(find_history(user, job_id), by=user)
        except ServiceError:  # It is another kind of job, or the user may not see its rows.
            self._awaits_provisional = False
            return
        if result:
            self._awaits_provisional = False
            if self.stderr.isatty():
                self.stderr.write("")  # The line has a progress bar.
            self.print_lines(format_provisional(result))
            self.stdout.flush()

    def report(self, view: JobView, options: Mapping[str, Any]) -> None:
        if view.repair and view.ended and self.shows_rows(options):
            user = self.acting_user(options)
            with suppress(ServiceError):  # The job has no rows, or the user may see only its counts.
                self._values = view_rows(find_repair(user, view.id), by=user)
        if view.subject.kind.mode == ROW_HISTORY and view.status == Status.COMPLETED:
            user = self.acting_user(options)
            self._history = view_history(find_history(user, view.id), by=user)
            self._is_unfolded = options["verbosity"] > 1
            points = [gap.point for gap in self._history.history.gaps if gap.point]
            if points and not options["json"]:
                self._recovery = list(format_recovery(self._history.database, points[0], user))
        super().report(view, options)

    def job_as_dict(self, view: JobView) -> dict[str, Any]:
        if self._history:
            return super().job_as_dict(view) | {"history": self._history.as_dict()}
        return super().job_as_dict(view) | (self._values.as_dict() if self._values else {})

    def format_result(self, view: JobView) -> str:
        if self._history:
            return "\n".join([*format_history(self._history, unfolded=self._is_unfolded), *self._recovery])
        lines = [super().format_result(view)]
        report, values = recorded_report(view.repair), self._values
        if values:
            lines += [f"  note: {printable(note)}" for note in values.notes]
        if report and report.groups:
            lines += ["", *_format_groups(report.groups, values.common_values if values else [])]
        for table, samples in groupby(values.samples if values else [], lambda sample: sample.table):
            lines += ["", *_format_samples(table, list(samples))]
        if values and any(sample.changed for sample in values.samples):
            lines.append("* marks the values that the repair sets back.")
        return "\n".join(lines)


def _format_groups(groups: list[Group], common_values: list[CommonValue]) -> list[str]:
    by_group = {value.group: value for value in common_values}
    rows = []
    for group in groups:
        text = str(group)
        if common := by_group.get(group.id):
            label = "most common new value" if group.rows > 1 else "new value"
            column = f" of {common.column}" if len(group.columns) > 1 else ""
            text += f", {label}{column}: {_value(common.value)}"
        rows.append([group.id, f"{group.conflicts:,}", escape_controls(text)])
    return format_table(["GROUP", "CONFLICTS", "CHANGE TO REVERT"], rows)


def _format_samples(table: str, samples: list[Sample]) -> list[str]:
    """Return a heading, and a table with one line for each row. * marks the values to be set."""
    names = list(dict.fromkeys(name for sample in samples for name in sample.columns))
    rows = []
    for sample in samples:
        rows.append([printable(_action(sample)), *(_cell(sample, name) for name in names)])
    has_both = any(sample.old is not None and sample.current is not None for sample in samples)
    heading = f"Sample rows of {table} (old -> current):" if has_both else f"Sample rows of {table}:"
    return [printable(heading), *format_table(["ACTION", *map(printable, names)], rows)]


def _action(sample: Sample) -> str:
    action = "no change" if sample.action == "none" else sample.action
    if sample.stays:
        action = "conflicting row" if sample.conflict else "inserted, stays"
    return f"{action} (conflict: {for_display(sample.conflict)})" if sample.conflict else action


def _cell(sample: Sample, name: str) -> str:
    if name not in sample.columns:
        return ""
    at = sample.columns.index(name)
    values = [_value(row[at]) for row in (sample.old, sample.current) if row is not None]
    mark = "*" if name in sample.changed else ""
    return mark + " -> ".join(dict.fromkeys(values))


def _value(value: str | None) -> str:
    return "(null)" if value is None else escape_controls(value)
