"""The page that starts a repair's preview, and the page that applies it."""

from __future__ import annotations

from contextlib import suppress
from uuid import UUID

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import current_user
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS, render_site_page
from dashboard.pages.pitr.time_form import has_wal_without_key
from dashboard.pages.pitr.views import form_page
from dashboard.pages.repair.apply_form import SELECT, ApplyForm, selected_groups
from dashboard.pages.repair.forms import PreviewForm
from dashboard.pages.repair.start import read_start
from jobs.catalog.encryption import needs_private_key
from jobs.errors import InvalidValue, NotFound
from jobs.repair import stored
from jobs.repair.order import RepairOrder
from jobs.repair.permissions import find_repair
from jobs.requests.approval import Blocked, Checked, NotConfirmed, check_order
from jobs.requests.repair import build_apply, read_repair_choices
from jobs.runtime.summaries import warnings_of
from pgbr.util.text import uuid_or_none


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
    data = request.POST if request.method == "POST" and request.POST.get("step") != SELECT else None
    form = PreviewForm(request, start.sources, data, initial=start.initial)
    if all([form.is_valid(), form.options.is_valid()]):
        try:
            return _enqueue(request, check_order(form.order(), by=current_user(request)))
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


@form_page
def apply_page(request: HttpRequest, job_id: UUID) -> HttpResponseBase:
    """Confirm and enqueue the repair that a preview showed, or preview it again with other choices."""
    by, step = current_user(request), request.POST.get("step")
    try:
        row = find_repair(by, job_id)
    except NotFound as error:
        raise Http404(str(error)) from error
    try:
        groups = selected_groups(request, row)
        order = build_apply(row, read_repair_choices(preview=False, groups=groups), by=by)
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error), "repair"))
        return redirect(row.kind.url(row.pk))
    data = request.POST if step and step != SELECT else None
    form = ApplyForm(request, order, data)
    checked, wrong = None, False
    try:
        chosen = (
            build_apply(row, form.choices(preview=step == "preview"), by=by) if form.is_valid() else order
        )
        checked = check_order(chosen, by=by)
        if form.is_valid():
            with suppress(Blocked):  # The page shows the blockers.
                return _enqueue(request, checked)
    except NotConfirmed:
        wrong = True
    except USER_ERRORS as error:
        messages.error(request, with_labels(str(error), "repair"))
    return render_site_page(
        request,
        "repair/apply.html",
        f"Confirm the repair of {order.target_name}",
        invalid=form.is_bound,
        row=row,
        order=order,
        groups=groups,
        report=order.previewed,
        warnings=[*filter(None, [order.source.caveat]), *warnings_of(row)],
        check=checked and checked.result,
        concerns=[each for each in checked.result.findings if each.level != "ok"] if checked else [],
        asks_for_key=stored.find_changes(row) is None and _may_need_key(order),
        form=form,
        forms={"apply": form},
        wrong=wrong,
    )


def _title(transactions: int) -> str:
    if transactions > 1:
        return f"Revert {transactions:,} transactions"
    return "Revert a transaction" if transactions else "Repair rows"


def _may_need_key(order: RepairOrder) -> bool:
    if any(map(needs_private_key, order.source.backups)):
        return True
    return order.source.server is not None and has_wal_without_key(order.source.server)


def _enqueue(request: HttpRequest, checked: Checked[RepairOrder]) -> HttpResponseBase:
    job_id = checked.enqueue(request.POST.get("word"))
    secret_inputs.clear_secrets(request)
    return redirect("admin:jobs_restorejob_change", job_id)
