"""The sample rows of a repair or its preview, for the commands that wait for one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from jobs.errors import ServiceError
from jobs.history.listing import JobView
from jobs.management.base import JobCommand
from jobs.management.text import format_table, printable
from jobs.repair.access import RowValues, find_repair, view_rows
from jobs.restore.rows.report import Sample
from pgbr.logs import escape_controls


class RowsCommand(JobCommand):
    """A command that adds a finished job's sample rows to its result, if the user may see them."""

    _values: RowValues | None = None

    def shows_rows(self, options: Mapping[str, Any]) -> bool:
        return bool(options["wait"])

    def report(self, view: JobView, options: Mapping[str, Any]) -> None:
        if view.repair and view.ended and self.shows_rows(options):
            user = self.acting_user(options)
            with suppress(ServiceError):  # The job has no rows, or the user may see only its counts.
                self._values = view_rows(find_repair(user, view.id), by=user)
        super().report(view, options)

    def job_as_dict(self, view: JobView) -> dict[str, Any]:
        return super().job_as_dict(view) | (self._values.as_dict() if self._values else {})

    def format_result(self, view: JobView) -> str:
        samples = self._values.samples if self._values else []
        return "\n".join([super().format_result(view), *(line for one in samples for line in _format(one))])


def _format(sample: Sample) -> Iterator[str]:
    """Yield a heading, and a table with each column's old and current value. * marks those to be set."""
    action = "no change" if sample.action == "none" else sample.action
    yield ""
    yield printable(f"{sample.table}: {action}{f' (conflict: {sample.conflict})' if sample.conflict else ''}")
    rows = [
        ["*" * (name in sample.changed), printable(name), _value(sample.old, at), _value(sample.current, at)]
        for at, name in enumerate(sample.columns)
    ]
    yield from format_table([" ", "COLUMN", "OLD", "CURRENT"], rows)


def _value(row: list[str | None] | None, at: int) -> str:
    if row is None:
        return "(no row)"
    value = row[at]
    return "(null)" if value is None else escape_controls(value)
