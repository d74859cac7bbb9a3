"""Template context for the page of a repair or its preview."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from django.contrib.auth.models import User
from django.http import HttpRequest

from dashboard.pages.common.base import current_user, visible_row
from dashboard.pages.common.option_labels import REPAIR_LABELS
from dashboard.pages.pitr.time_form import OptionalKeyForm, has_wal_without_key
from dashboard.pages.repair.decision import Decision
from dashboard.pages.repair.row_choice import describe_left_out
from dashboard.pages.repair.samples import sample_tables
from dashboard.pages.repair.table_list import table_lines, unfolded_count
from dashboard.pages.restore.detail import describe_recovery
from jobs.access.roles import visible_to
from jobs.catalog.encryption import needs_private_key
from jobs.errors import Conflict
from jobs.kinds import PREVIEWS, REPAIRS
from jobs.models import RestoreJob
from jobs.repair.checks.permissions import RowValues, may_see_values, view_rows
from jobs.repair.engine.model.headline import headline_of
from jobs.repair.engine.model.nearby import NearbyLine
from jobs.repair.engine.model.report import STOP_WRITERS, RepairReport
from jobs.repair.engine.planning.policy import CHOICES
from jobs.repair.engine.repeats import same_repairs
from jobs.repair.orders.order import REPAIR_FIELDS, recorded_order, recorded_report
from jobs.repair.orders.source import ONLY_DATABASE, method_of
from jobs.repair.previews import stored
from pgbr.util.groups import group_by
from pgbr.util.text import join_names, pluralize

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
    repair, user = row.repair_record, current_user(request)
    report = recorded_report(repair.result)
    until = None
    if row.completed_at:
        until = stored.available_until(row)
    is_pending = report is not None and (row.kind in PREVIEWS or repair.stopped_by_conflicts)
    may_see = may_see_values(row, user)
    applied_by = None
    if is_pending:
        applied_by = _applying_job(row, user)
    can_apply = is_pending and may_see and until is not None and applied_by is None
    context: dict[str, Any] = {
        "repair": repair.options,
        "recovery": describe_recovery(row),
        "report": report,
        "reversal": recorded_report(repair.undo),
        "is_pending": is_pending,
        "available_until": until,
        "may_see_values": may_see,
        "can_apply": can_apply,
        "applied_by": applied_by,
        "preview": visible_row(request, RestoreJob.objects.defer("log"), repair.preview_id or ""),
        "transaction_count": len(repair.transactions),
        "method": method_of(repair),
        "stop_writers": STOP_WRITERS,
        "choices": list(_describe_choices(row)),
        "conflict_rows": sum(conflict.rows for conflict in report.conflicts) if report else 0,
    }
    if not (report and until and may_see) or LIVE_HEADER in request.headers:
        return context
    try:
        values = view_rows(row, by=user)
    except Conflict:  # They expired just now.
        return context | {"can_apply": False, "available_until": None}
    # Once a repair is applied, only the skipped rows still look like their samples.
    shown = [sample for sample in values.samples if is_pending or sample.conflict]
    context |= {"values": values, "samples": sample_tables(shown)}
    if can_apply:
        can_grow = report.referring or report.nearby.related or report.nearby.others
        context |= _decision_context(Decision(row, request.POST or None), report, values)
        context |= {
            "limits": ONLY_DATABASE if repair.transactions else method_of(repair),
            "asks_for_key": (can_grow or not stored.find_changes(row)) and may_need_key(row),
            "risks": [risk for risk in row.found_risks if not risk.accepted],
            "has_row_list": stored.available_until(row, stored.ROW_LIST) is not None,
            "is_set": len(repair.read_transactions) > 1,
            "left_out": describe_left_out(repair),
            "key_form": OptionalKeyForm(request),
        }
    return context


def _decision_context(decision: Decision, report: RepairReport, values: RowValues) -> dict[str, Any]:
    samples = values.samples
    headline = headline_of(report, samples, values.origin)
    opened = headline.table if headline and headline.is_update else ""
    tables = table_lines(report, samples, decision.tables(values.common_values), opened)
    shown = unfolded_count(tables, must_choose=decision.must_choose)
    conflicts = decision.conflicts(samples, values.blockers)
    questions = []
    samples_of = group_by(samples, lambda sample: sample.table)
    for question in decision.questions:
        answer = decision.answers.get(question.name)
        lines = question.value_lines(samples_of[question.table])
        questions.append((question, lines, answer.value if answer else ""))
    nearby = report.nearby
    return {
        "decision": decision,
        "headline": headline,
        "effect": _describe_effect(report),
        "questions": questions,
        "conflict_lines": conflicts,
        "folded_conflicts": [line for line in conflicts if line.is_folded],
        "blocked": [conflict for conflict in report.conflicts if conflict.is_blocked],
        "shown_tables": tables[:shown],
        "folded_tables": tables[shown:],
        "nearby": {
            "closest": _with_values(nearby.closest, values),
            "alike": _with_values(nearby.alike, values),
            "further": _with_values(nearby.further, values),
        },
    }


def _with_values(lines: list[NearbyLine], values: RowValues) -> list[tuple[NearbyLine, str, list[str]]]:
    return [(line, line.describe(values.nearby), line.titles(values.nearby)) for line in lines]


def _describe_effect(report: RepairReport) -> str:
    """Return a phrase such as "inserts 2 rows and updates 1 row"."""
    totals = Counter[tuple[str, str]]()
    for table in report.tables:
        totals["creates", "table"] += table.is_created
        totals["adds", "column"] += len(table.added_columns)
        totals["inserts", "row"] += table.inserted
        totals["updates", "row"] += table.updated
        totals["deletes", "row"] += table.deleted
    phrases = [f"{verb} {pluralize(count, noun)}" for (verb, noun), count in totals.items() if count]
    return join_names(phrases) or "changes no rows"


def may_need_key(row: RestoreJob) -> bool:
    source = recorded_order(row).source
    if any(map(needs_private_key, source.backups)):
        return True
    return source.server is not None and has_wal_without_key(source.server)


def _applying_job(row: RestoreJob, user: User) -> RestoreJob | None:
    """Return the repair that is making the changes of `row`, or that has made them and is not undone."""
    repairs = visible_to(user, same_repairs(row).filter(kind__in=REPAIRS, undone_at=None))
    for job in repairs.defer("log").order_by("-created_at"):
        if job.completed_at is None:
            return job
        report = recorded_report(job.repair_record.result)
        if report and report.has_changes and not job.repair_record.stopped_by_conflicts:
            return job
    return None


def _describe_choices(row: RestoreJob) -> Iterator[tuple[str, object]]:
    """Yield the label and value of each option that was set, with only the columns of a filter."""
    repair = row.repair_record.options
    for selection in row.repair_record.selections:
        for key, flag in LISTS.items():
            if selection.get(key):
                yield REPAIR_LABELS[flag], ", ".join(selection[key])
    for name, choice in CHOICES.items():
        if name == "groups" and repair.get(name):
            yield choice.label, f"only the {len(repair[name]):,} selected"
        elif name == "leave_out" and repair.get(name):
            yield choice.label, describe_left_out(row.repair_record)
        elif choice.is_on and repair.get(name) is False:
            yield choice.label, "no"
        elif repair.get(name) and not choice.is_on:
            yield choice.label, "yes" if choice.is_switch else ", ".join(repair[name])
    yield from ((field.label, row.flags[field.name]) for field in REPAIR_FIELDS if field.name in row.flags)
