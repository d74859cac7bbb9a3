"""The page that undoes or redoes a repair, and the choices that resolve conflicts."""

from __future__ import annotations

from collections import Counter
from typing import Any

from django import forms
from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect

from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.option_labels import REPAIR_LABELS, with_labels
from dashboard.pages.common.views import USER_ERRORS, render_page
from dashboard.pages.restore.base_admin import can_redo, can_undo, format_expiry
from jobs.metadata.sql import sanitize_text
from jobs.models import RestoreJob
from jobs.repair.engine.model.advice import Advice
from jobs.repair.engine.model.report import HasConflicts, RepairReport
from jobs.repair.engine.planning.policy import CHOICES
from jobs.risks.found import FoundRisk
from jobs.runtime.acceptance import RisksNotAccepted
from jobs.undo import operations
from pgbr.util.text import pluralize


class NamesField(forms.MultipleChoiceField):
    """Checkboxes for names. The service checks the names, because the choices can change between requests."""

    widget = forms.CheckboxSelectMultiple

    def valid_value(self, value: str) -> bool:
        return sanitize_text(value) == value


class ConflictsForm(forms.Form):
    keep_columns = NamesField(
        label=REPAIR_LABELS["keep-column"],
        required=False,
        help_text=CHOICES["keep_columns"].help,
    )
    skip_conflicts = forms.BooleanField(
        label=REPAIR_LABELS["skip-conflicts"],
        required=False,
        help_text="Change only the other rows. Without this, any conflict prevents all changes.",
    )

    def offer_columns(self, report: RepairReport) -> None:
        """Offer to keep the columns that have conflicts, and those that are already selected."""
        rows = Counter[str]()
        for conflict in report.conflicts:
            rows.update(dict.fromkeys(conflict.columns, conflict.rows))
        labels = {
            name: f"{name} (changed later in {pluralize(count, 'row')})" for name, count in rows.items()
        }
        selected = {name: name for name in self["keep_columns"].value() or ()}
        field = self.fields["keep_columns"]
        assert isinstance(field, NamesField)  # noqa: S101
        field.choices = list((selected | labels).items())


def reverse_view(
    owner: OwnedAdmin[Any], request: HttpRequest, row: RestoreJob, verb: str
) -> HttpResponseBase:
    """Confirm and run "Undo" or "Redo". If it meets conflicts, list them and offer to leave them alone."""
    is_undo, back = verb == "Undo", owner.detail_url(row)
    if not (can_undo(row) if is_undo else can_redo(row)):
        messages.error(request, f"{verb} is not available for this repair.")
        return redirect(back)
    form = ConflictsForm(request.POST or None)
    asked, report = request.method == "POST", None
    risks: list[FoundRisk] = []
    if asked and request.POST.get("word", "").strip() == row.target_name.strip() and form.is_valid():
        try:
            (operations.undo if is_undo else operations.redo)(
                row, by=current_user(request), accept=request.POST.getlist("accept"), **form.cleaned_data
            )
        except RisksNotAccepted as error:
            risks = error.risks
        except USER_ERRORS as error:
            if not isinstance(error.__cause__, HasConflicts):
                messages.error(request, with_labels(str(error), "repair"))
                return redirect(back)
            report = error.__cause__.report
        else:
            notify = messages.warning if operations.left_by_reversal(row) else messages.success
            notify(request, operations.undo_message(row) if is_undo else operations.redo_message(row))
            return redirect(back)
    form.offer_columns(report or RepairReport([]))
    wrong = asked and report is None and not risks
    return render_page(
        owner,
        request,
        "repair/reverse.html",
        f"{verb} the repair of {row.target_name}",
        invalid=wrong,
        row=row,
        verb=verb,
        until=format_expiry(row),
        form=form,
        report=report,
        risks=risks,
        advice=report and Advice(report),
        has_choices=report is not None or any(bound.value() for bound in form),
        wrong=wrong,
        back=back,
    )
