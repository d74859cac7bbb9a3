"""The requests that start a repair's preview, list its rows, apply it and download its skipped rows."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Any
from uuid import UUID

from django.contrib import admin, messages
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect
from django.views.decorators.http import require_GET

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS, render_site_page
from dashboard.pages.pitr.time_form import OptionalKeyForm
from dashboard.pages.pitr.views import form_page
from dashboard.pages.repair.decision import Decision
from dashboard.pages.repair.detail import may_need_key
from dashboard.pages.repair.forms import PreviewForm
from dashboard.pages.repair.row_choice import RowChoice
from dashboard.pages.repair.start import Start, read_start
from jobs.errors import InvalidValue, NotFound
from jobs.models import RestoreJob
from jobs.repair.checks.permissions import download_skipped, find_repair, view_row_list
from jobs.repair.engine.model.headline import Origin
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.orders.order import RepairOrder
from jobs.requests.approval import Checked, NotConfirmed, check_order
from jobs.requests.repair import (
    build_apply,
    build_with_referring,
    build_with_transactions,
    read_repair_choices,
)
from jobs.row_history.origin import find_origin
from jobs.row_history.stored import find_history
from pgbr.util.text import uuid_or_none

# The step that another page posts. It starts the preview, unless there is something to enter or the user
# has asked for the options.
SELECT = "select"


@form_page
def preview_page(request: HttpRequest) -> HttpResponseBase:
    try:
        start = read_start(request)
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error), "repair"))
        server_id = uuid_or_none(request.POST.get("server", ""))
        if server_id and current_user(request).is_superuser:
            return redirect("pitr-transactions", server_id)
        return redirect("start-restore")
    form = _preview_form(request, start)
    if all([form.is_valid(), form.options.is_valid()]):
        try:
            order = replace(form.order(), origin=_origin(request, start))
            return _enqueue(request, check_order(order, by=current_user(request)))
        except USER_ERRORS as error:
            field = error.field if isinstance(error, InvalidValue) and error.field in form.fields else None
            form.add_error(field, with_labels(str(error), "repair"))
    return render_site_page(
        request,
        "repair/preview.html",
        _title(len(start.sources.transactions)),
        invalid=form.is_bound,
        start=start,
        form=form,
        forms={"repair": form, "options": form.options},
    )


def _origin(request: HttpRequest, start: Start) -> Origin | None:
    """Return the row that the user came from. The preview does without it if its history has expired."""
    by = current_user(request)
    history_id = uuid_or_none(request.POST.get("history", ""))
    if history_id:
        with suppress(*USER_ERRORS):
            return find_origin(find_history(by, history_id), start.sources.transactions, by=by)
    return None


def _preview_form(request: HttpRequest, start: Start) -> PreviewForm:
    step = request.POST.get("step")
    if request.method == "POST" and step != SELECT:
        return PreviewForm(request, start.sources, request.POST, initial=start.initial)
    blank = PreviewForm(request, start.sources, None, initial=start.initial)
    if step != SELECT or "options" in request.POST or start.notice or blank.asks_for_key:
        return blank
    defaults = {bound.name: bound.value() for bound in chain(blank, blank.options)}
    filled = PreviewForm(request, start.sources, defaults, initial=start.initial)
    return filled if filled.is_valid() else blank


@form_page
def apply_page(request: HttpRequest, job_id: UUID) -> HttpResponseBase:
    """Enqueue what was decided on a preview's page, or show that page with the reason why not."""
    row = _find_job(request, job_id)
    form, wrong = OptionalKeyForm(request, request.POST or None), False
    if form.is_valid():
        try:
            order = _decided_order(request, row, form.cleaned_data["private_key"])
            return _enqueue(request, check_order(order, by=current_user(request)))
        except NotConfirmed:
            wrong = True
        except USER_ERRORS as error:
            messages.error(request, with_labels(str(error), "repair"))
    jobs = admin.site.get_model_admin(RestoreJob)
    assert isinstance(jobs, OwnedAdmin)  # noqa: S101
    context: dict[str, Any] = jobs.detail_context(request, row) | {"key_form": form, "wrong": wrong}
    return render_site_page(request, "repair/job.html", invalid=form.is_bound, **context)


def _decided_order(request: HttpRequest, row: RestoreJob, keys: Sequence[str]) -> RepairOrder:
    """Return the repair only if the page has shown what is ticked. Otherwise return its preview."""
    by, step = current_user(request), request.POST.get("step")
    if step == "referring":
        return build_with_referring(row, keys=keys, by=by)
    if "add" in request.POST:
        return build_with_transactions(row, request.POST["add"], keys, by=by)
    decision = Decision(row, request.POST)
    applies = step == "go" and decision.is_shown
    choices = read_repair_choices(preview=not applies, keys=keys, **decision.policy(applies=applies))
    return build_apply(row, choices, by=by, replaces_policy=True)


@form_page
def rows_page(request: HttpRequest, job_id: UUID) -> HttpResponseBase:
    """List a preview's rows or transactions, and preview the ticked ones. No URL has the search's text."""
    row = _find_job(request, job_id)
    by = current_user(request)
    choice = RowChoice(row, request.POST, by_transaction="transactions" in request.GET)
    form = OptionalKeyForm(request, request.POST or None)
    if request.POST.get("step") == "preview" and form.is_valid():
        try:
            policy = Policy.from_dict(row.repair_record.options).as_dict()
            policy["leave_out"] = choice.left_out
            choices = read_repair_choices(preview=True, keys=form.cleaned_data["private_key"], **policy)
            order = build_apply(row, choices, by=by, replaces_policy=True)
            return _enqueue(request, check_order(order, by=by))
        except USER_ERRORS as error:
            messages.error(request, with_labels(str(error), "repair"))
    try:
        context = choice.context(*view_row_list(row, choice.search, by=by))
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error), "repair"))
        return redirect(row.kind.url(row.pk))
    context["asks_for_key"] = context["may_read_again"] and may_need_key(row)
    title = f"Choose the {choice.noun}s to revert"
    return render_site_page(request, "repair/row_choice.html", title, row=row, key_form=form, **context)


@require_GET
def skipped_rows(request: HttpRequest, job_id: UUID) -> HttpResponseBase:
    row = _find_job(request, job_id)
    try:
        content = download_skipped(row, by=current_user(request))
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error), "repair"))
        return redirect(row.kind.url(row.pk))
    headers = {"Content-Disposition": f'attachment; filename="skipped-rows-{row.pk}.csv"'}
    return HttpResponse(content, content_type="text/csv; charset=utf-8", headers=headers)


def _find_job(request: HttpRequest, job_id: UUID) -> RestoreJob:
    try:
        return find_repair(current_user(request), job_id)
    except NotFound as error:
        raise Http404(str(error)) from error


def _title(transactions: int) -> str:
    if transactions > 1:
        return f"Revert {transactions:,} transactions"
    return "Revert a transaction" if transactions else "Repair rows"


def _enqueue(request: HttpRequest, checked: Checked[RepairOrder]) -> HttpResponseBase:
    job_id = checked.accepting(request.POST.getlist("accept")).enqueue(request.POST.get("word"))
    secret_inputs.clear_secrets(request)
    return redirect("admin:jobs_restorejob_change", job_id)
