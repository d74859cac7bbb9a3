"""The form that applies a repair's preview, and the groups of changes that it applies."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest

from dashboard.pages.common.option_labels import REPAIR_LABELS
from dashboard.pages.pitr.time_form import OptionalKeyForm
from dashboard.pages.repair.detail import needs_group_choice
from dashboard.pages.repair.forms import ADJUST_HELP
from dashboard.pages.repair.undo_page import ConflictsForm, NamesField
from jobs.errors import ServiceError
from jobs.models import RestoreJob
from jobs.repair.order import RepairOrder, recorded_report
from jobs.repair.rows.cautions import MIGRATION_TABLES
from jobs.repair.rows.policy import CHOICES
from jobs.repair.rows.report import RepairReport
from jobs.repair.rules import can_adjust
from jobs.requests.repair import RepairChoices, read_repair_choices
from pgbr.util.text import quote_identifier

SELECT = "select"  # The step that posts a selection from another page, and only opens the form.
MIGRATION_NOTE = "records which migrations have run: keep it, or the next deploy runs them again"


def selected_groups(request: HttpRequest, row: RestoreJob) -> list[str]:
    """Return the IDs of the posted groups, or none for the whole preview. Raises `ServiceError`."""
    ids = request.POST.getlist("group")
    if not ids and (request.POST.get("step") == SELECT or needs_group_choice(row)):
        raise ServiceError("Select at least one group of changes to revert.")
    report = recorded_report(row.repair) or RepairReport([])
    if set(ids) == {group.id for group in report.groups} and not needs_group_choice(row):
        return []
    return ids


class ApplyForm(OptionalKeyForm, ConflictsForm):
    """A form for what to leave alone or adjust when `order` is applied. It offers what its preview found."""

    keep_tables = NamesField(
        label=REPAIR_LABELS["keep-table"],
        required=False,
        help_text="These tables are not changed. Select an audit log to keep its record of the mistake.",
    )
    adjust_columns = NamesField(label=REPAIR_LABELS["adjust-column"], required=False, help_text=ADJUST_HELP)

    def __init__(self, request: HttpRequest, order: RepairOrder, *args: Any) -> None:
        super().__init__(request, *args)
        report = order.previewed or RepairReport([])
        self.report, self.groups = report, order.policy.groups
        self.offer_columns(report)
        # A name with more dots does not show where its schema ends.
        names = [table.name for table in report.tables if table.name.count(".") == 1]
        tables = {_pattern(name): _table_label(name) for name in names}
        self.offer("keep_tables", tables if len(report.tables) > 1 else {})
        if can_adjust(order.source):
            self.offer("adjust_columns", {name: f"Adjust {name}" for name in _contested_counters(report)})

    def clean(self) -> dict[str, Any]:
        """Leave out the groups of the tables to keep, which the job would refuse."""
        values = self.cleaned_data
        kept = values.get("keep_tables", ())
        dropped = {group.id for group in self.report.groups if _pattern(group.table) in kept}
        values["groups"] = [one for one in self.groups if one not in dropped]
        if self.groups and not values["groups"]:
            self.add_error("keep_tables", "All selected changes are in these tables. Keep fewer tables.")
        return values

    def choices(self, *, preview: bool) -> RepairChoices:
        values = {name: value for name, value in self.cleaned_data.items() if name in CHOICES}
        return read_repair_choices(preview=preview, keys=self.cleaned_data["private_key"], **values)


def _pattern(table: str) -> str:
    return ".".join(map(quote_identifier, table.split(".")))


def _table_label(table: str) -> str:
    if table.partition(".")[2] in MIGRATION_TABLES:
        return f"{table} ({MIGRATION_NOTE})"
    return table


def _contested_counters(report: RepairReport) -> list[str]:
    """Return the counters that have a conflict in the report's groups. Only counters' names are quoted."""
    contested: set[str] = set()
    for conflict in report.conflicts:
        contested.update(f"{conflict.table}.{name}".replace('"', "") for name in conflict.columns)
    return [counter for counter in report.counters if counter.replace('"', "") in contested]
