"""The page that starts a row history, and the template context of its job's page."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import current_user, requested_row
from dashboard.pages.common.local_times import localize_timestamps
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS, render_site_page
from dashboard.pages.pitr.time_form import typed_time
from dashboard.pages.pitr.views import form_page
from dashboard.pages.repair.detail import LIVE_HEADER
from dashboard.pages.row_history.forms import HistoryForm
from jobs.kinds import ROW_HISTORY
from jobs.metadata.sql import sanitize_text
from jobs.models import Database, RestoreJob
from jobs.requests.row_history import history_server
from jobs.row_history.display import (
    changed_values,
    describe_counts,
    describe_repeats,
    excerpt,
    fold_repeats,
    shown_changes,
    summarize_gaps,
)
from jobs.row_history.enqueue import check_order, enqueue_history
from jobs.row_history.limits import DroppedTable
from jobs.row_history.query import ALL_TABLES, HistoryQuery
from jobs.row_history.result import Entry
from jobs.row_history.stored import StoredHistory, has_provisional, view_newest, view_query

PAGE_ENTRIES = 200
MAX_SHOWN_ROWS = 100  # of one transaction


@form_page
def start_page(request: HttpRequest) -> HttpResponseBase:
    by, database = current_user(request), requested_row(request, "database", Database)
    if database is None:
        if "database" in request.GET:
            raise Http404("There is no such database.")
        return redirect("start-restore")
    try:
        server = history_server(database, by=by)
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error)))
        return redirect("restore-guide", database.pk)
    data = request.POST if request.method == "POST" else None
    form = HistoryForm(request, server, database, data, initial=_initial(request))
    if form.is_valid():
        try:
            order = form.order()
            job_id = enqueue_history(order, check_order(order, by=by), by=by)
            secret_inputs.clear_secrets(request)
            return redirect("admin:jobs_restorejob_change", job_id)
        except DroppedTable as error:
            messages.warning(request, localize_timestamps(str(error)))
            guide = reverse("restore-guide", args=[database.pk])
            return redirect(f"{guide}?what=table&incident={error.point.public_id}")
        except USER_ERRORS as error:
            form.add_error(form.field_of(error), with_labels(str(error), "row history"))
    return render_site_page(
        request,
        "row_history/start.html",
        f"Row history of {database.name}",
        invalid=form.is_bound,
        database=database,
        server=server,
        history_form=form,
        forms={"history": form},
    )


def _initial(request: HttpRequest) -> dict[str, Any]:
    """Return the values in the link, or those of the job `like`, which keeps conditions out of URLs."""
    earlier = requested_row(request, "like", RestoreJob)
    if earlier and earlier.kind is ROW_HISTORY:
        try:
            return _as_typed(view_query(earlier, by=current_user(request)))
        except USER_ERRORS as error:
            messages.warning(request, with_labels(str(error)))
            return {} if earlier.source_name == ALL_TABLES else {"table": earlier.source_name}
    initial: dict[str, Any] = {"only": request.GET.getlist("only")}
    for name in ("table", "where", "where_new", "column", "since", "until"):
        initial[name] = sanitize_text("\n".join(request.GET.getlist(name)))
    initial["columns"] = initial.pop("column")
    return initial


def _as_typed(query: HistoryQuery) -> dict[str, Any]:
    return vars(query) | {
        "where": "\n".join(condition.text for condition in query.where),
        "where_new": "\n".join(condition.text for condition in query.where_new),
        "columns": "\n".join(query.columns),
        "since": typed_time(query.since),
        "until": typed_time(query.until),
    }


def history_context(request: HttpRequest, row: RestoreJob) -> dict[str, Any]:
    """Return one page of a job's timeline. Each view is audited, so a background refresh has none."""
    if LIVE_HEADER in request.headers:
        return {"has_provisional": has_provisional(row)}
    try:
        result = view_newest(row, by=current_user(request))
    except USER_ERRORS as error:
        return {"unavailable": str(error), "has_provisional": has_provisional(row)}
    if result is None:
        return {}
    return _timeline_context(result, request.GET.get("page"))


def _timeline_context(result: StoredHistory, page_number: str | None) -> dict[str, Any]:
    history = result.history
    is_search = bool(result.query.search)
    page = Paginator(history.entries, PAGE_ENTRIES).get_page(page_number)
    lines = fold_repeats(page) if is_search else [[entry] for entry in page]
    inserted = history.inserted if page.number == 1 else []
    return {
        "result": result,
        "history": history,
        "has_provisional": result.is_provisional,
        "gap_summary": summarize_gaps(history.gaps),
        "page": page,
        "lines": [_line_context(line, is_search=is_search) for line in lines],
        "inserted": [_entry_context(entry, is_search=True) for entry in inserted],
        "can_revert": _can_select(result),
    }


def _can_select(result: StoredHistory) -> bool:
    """A provisional list has no checkboxes, because a selection of all of it would look complete."""
    if result.is_provisional:
        return False
    if result.revertible or result.history.inserted:
        return True
    return bool(result.query.table) and any(gap.transaction for gap in result.history.gaps)


def _line_context(line: list[Entry], *, is_search: bool) -> dict[str, Any]:
    return {
        "entries": [_entry_context(entry, is_search=is_search) for entry in line],
        "repeats": describe_repeats(line) if len(line) > 1 else "",
        "since": line[-1].time,
    }


def _entry_context(entry: Entry, *, is_search: bool) -> dict[str, Any]:
    rows = []
    for change in shown_changes(entry, is_search=is_search)[:MAX_SHOWN_ROWS]:
        key = [(name, excerpt(value), name in change.labels) for name, value in change.key.items()]
        labels = [(name, text) for name, text in change.labels.items() if name not in change.key]
        rows.append(vars(change) | {"key": key, "labels": labels, "columns": changed_values(change)})
    unlisted = sum(entry.counts.values()) - len(rows)
    return vars(entry) | {"matches": describe_counts(entry), "rows": rows, "unlisted": unlisted}
