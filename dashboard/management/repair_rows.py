"""The rows of a repair, its preview or a row history, for the commands that wait for one."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.utils import InterfaceError, OperationalError

from dashboard.management.base import JobCommand, format_details
from dashboard.management.history_text import format_history, format_provisional, format_recovery
from dashboard.management.results import format_result
from dashboard.management.sample_text import format_samples, format_value
from dashboard.management.text import format_table, printable
from jobs.errors import ServiceError
from jobs.history.listing import JobView
from jobs.kinds import PREVIEWS, REPAIRS, ROW_HISTORY
from jobs.models.history import Status
from jobs.repair.checks.permissions import RowValues, find_repair, view_rows
from jobs.repair.engine.model.headline import headline_of
from jobs.repair.engine.model.report import CommonValue, Group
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
        self._is_unfolded = options["verbosity"] > 1
        if view.subject.kind in (*REPAIRS, *PREVIEWS) and view.ended and self.shows_rows(options):
            user = self.acting_user(options)
            with suppress(ServiceError):  # The job has no rows, or the user may see only its counts.
                self._values = view_rows(find_repair(user, view.id), by=user)
        if view.subject.kind is ROW_HISTORY and view.status == Status.COMPLETED:
            user = self.acting_user(options)
            self._history = view_history(find_history(user, view.id), by=user)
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
        report = recorded_report(view.repair_record.result)
        values = self._values
        if report is None or values is None:
            groups = ["", *_format_groups(report.groups, [])] if report and report.groups else []
            return "\n".join([super().format_result(view), *groups])
        headline = headline_of(report, values.samples, values.origin) if report.groups else None
        lines = [
            format_result(view, headline=str(headline or ""), nearby=values.nearby, blockers=values.blockers)
            + format_details(view)
        ]
        lines += [f"  note: {printable(note)}" for note in values.notes]
        if report.groups:
            lines += ["", *_format_groups(report.groups, values.common_values)]
        return "\n".join([*lines, *format_samples(values.samples, is_whole=self._is_unfolded)])


def _format_groups(groups: list[Group], common_values: list[CommonValue]) -> list[str]:
    by_group = {value.group: value for value in common_values}
    rows = []
    for group in groups:
        text = str(group)
        if common := by_group.get(group.id):
            label = "most common new value" if group.rows > 1 else "new value"
            column = f" of {common.column}" if len(group.columns) > 1 else ""
            text += f", {label}{column}: {format_value(common.value)}"
        rows.append([group.id, f"{group.conflicts:,}", escape_controls(text)])
    return format_table(["GROUP", "CONFLICTS", "CHANGE TO REVERT"], rows)
