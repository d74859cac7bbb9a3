"""Template context for the page of a repair or its preview."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from django.contrib.auth.models import User
from django.http import HttpRequest

from dashboard.pages.common.base import current_user, visible_row
from dashboard.pages.common.option_labels import REPAIR_LABELS
from dashboard.pages.repair.samples import sample_tables
from dashboard.pages.restore.detail import describe_recovery
from jobs.access.roles import visible_to
from jobs.errors import Conflict
from jobs.models import RestoreJob
from jobs.models.history import PREVIEW, REPAIR
from jobs.repair import stored
from jobs.repair.order import REPAIR_FIELDS, recorded_report
from jobs.repair.permissions import may_see_values, view_rows
from jobs.repair.rows.policy import CHOICES
from jobs.repair.rows.repeats import same_repairs, transactions_of
from jobs.repair.rows.report import Group
from jobs.repair.source import CANNOT_TELL, PERIOD_CANNOT_TELL

LIVE_HEADER = "X-Pgbr-Live"  # It marks a background refresh.
LISTS = {
    "tables": "table",
    "columns": "column",
    "only": "only",
    "where_columns": "where",
    "where_new_columns": "where-new",
}


def repair_context(request: HttpRequest, row: RestoreJob) -> dict[str, Any]:
    """Return the request, the counts and, for those who may see them, the sample rows and common values.

    Each view of row values is audited, so a background refresh leaves them out.
    """
    repair, user = row.repair or {}, current_user(request)
    report = recorded_report(repair)
    until = None
    if row.completed_at:
        until = stored.available_until(row)
    is_pending = report is not None and (row.mode == PREVIEW or repair["stopped_by_conflicts"])
    may_see = may_see_values(row, user)
    applied_by = None
    if is_pending:
        applied_by = _applying_job(row, user)
    groups = report.groups if report else []
    can_apply = is_pending and may_see and until is not None and applied_by is None
    context = {
        "repair": repair,
        "recovery": describe_recovery(row),
        "report": report,
        "reversal": recorded_report(repair, "undo"),
        "is_pending": is_pending,
        "available_until": until,
        "may_see_values": may_see,
        "can_apply": can_apply,
        "applied_by": applied_by,
        "preview": visible_row(request, RestoreJob.objects.defer("log"), repair.get("preview_id") or ""),
        "transaction_count": len(transactions_of(repair)),
        "caveat": PERIOD_CANNOT_TELL if repair.get("until") else CANNOT_TELL,
        "choices": list(_describe_choices(row)),
        "groups": [(group, None) for group in groups],
        "selects_groups": can_apply and len(groups) > 1,
        "needs_group_choice": needs_group_choice(row),
    }
    if until and may_see and LIVE_HEADER not in request.headers:
        with suppress(Conflict):  # They expired just now.
            context |= _values_context(row, user, groups, is_pending=is_pending)
    return context


def _values_context(
    row: RestoreJob, user: User, groups: Iterable[Group], *, is_pending: bool
) -> dict[str, Any]:
    """Return the sample rows and each group's common value, and record that the user saw them."""
    values = view_rows(row, by=user)
    # Once a repair is applied, only the skipped rows still look like their samples.
    shown = [sample for sample in values.samples if is_pending or sample.conflict]
    common = {value.group: value for value in values.common_values}
    return {
        "values": values,
        "samples": sample_tables(shown),
        "groups": [(group, common.get(group.id)) for group in groups],
    }


def needs_group_choice(row: RestoreJob) -> bool:
    """Return whether the user has yet to say which of a period's groups are the mistake."""
    repair, report = row.repair or {}, recorded_report(row.repair)
    if report is None or repair.get("groups"):
        return False
    return bool(repair.get("until")) and len(report.groups) > 1


def _applying_job(row: RestoreJob, user: User) -> RestoreJob | None:
    """Return the repair that is making the changes of `row`, or that has made them and is not undone."""
    repairs = visible_to(user, same_repairs(row).filter(mode=REPAIR, undone_at=None))
    for job in repairs.defer("log").order_by("-created_at"):
        if job.completed_at is None:
            return job
        report = recorded_report(job.repair)
        if report and report.has_changes and not (job.repair or {})["stopped_by_conflicts"]:
            return job
    return None


def _describe_choices(row: RestoreJob) -> Iterator[tuple[str, object]]:
    """Yield the label and value of each option that was set, with only the columns of a filter."""
    repair = row.repair or {}
    for key, flag in LISTS.items():
        if repair.get(key):
            yield REPAIR_LABELS[flag], ", ".join(repair[key])
    for name, choice in CHOICES.items():
        if name == "groups" and repair.get(name):
            yield choice.label, f"only the {len(repair[name]):,} selected"
        elif repair.get(name):
            yield choice.label, "yes" if choice.is_switch else ", ".join(repair[name])
    yield from ((field.label, row.flags[field.name]) for field in REPAIR_FIELDS if field.name in row.flags)
