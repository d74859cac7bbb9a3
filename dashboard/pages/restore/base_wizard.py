"""The base wizard for restores and migrations: form, preflight checks, then enqueue.

It works without JavaScript. The checked request is signed into the page, so that a job starts only as it was
shown. Starting repeats the checks, so a stale page does no harm. A link that has made the choices opens a
review instead of the form. The review submits the same fields, but hidden.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.signing import Signer
from django.forms import Form
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.utils.crypto import constant_time_compare

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.option_form import OptionForm, submitted_values
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS, render_page
from dashboard.pages.restore.forms import (
    MODE_DESCRIPTIONS,
    DestinationForm,
    RestoreOptionsForm,
    hidden_fields,
    with_values,
)
from jobs.requests.approval import Checked, NotConfirmed, check_order
from jobs.requests.build import Choices, read_choices
from jobs.restore.check import CheckResult
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.restore.options import PRESET_LABELS

SALT = "jobs.admin.restore_flow"  # Changing it would invalidate the forms that are open during an upgrade.
LEVELS = ("stop", "warn", "ok")

Forms = dict[str, Form]
Initial = dict[str, dict[str, Any]]  # Maps a form's name to the initial values of its fields.


@dataclass
class PreflightDisplay:
    """The result of the preflight checks, for display.

    `word` is the name that the user must type to confirm a destructive mode. `wrong` is true if they typed
    another. `failure` explains why the checks could not run. `details` describes the dump as (label, value)
    pairs. `token` signs the checked request, and is empty if a check blocks it. `effect` says what the job
    will do.
    """

    check: CheckResult | None = None
    details: list[tuple[str, str]] = field(default_factory=list)
    command: str = ""
    effect: str = ""
    failure: str = ""
    mode: str = ""
    word: str = ""
    token: str = ""
    notes: list[str] = field(default_factory=list)
    wrong: bool = False
    needs_confirmation: bool = False
    stops: bool = True  # whether the job cannot start even if the user accepts its `risks`
    risks: list[FoundRisk] = field(default_factory=list)

    @property
    def findings(self) -> list[Any]:
        found = self.check.findings if self.check else []
        return sorted(found, key=lambda finding: LEVELS.index(finding.level))

    @property
    def concerns(self) -> list[Any]:
        return [finding for finding in self.findings if finding.level != "ok"]

    @property
    def passed(self) -> list[Any]:
        return [finding for finding in self.findings if finding.level == "ok"]

    @property
    def mode_description(self) -> str:
        return MODE_DESCRIPTIONS.get(self.mode, self.mode or "no restore mode selected")


class BaseWizard(ABC):
    """Base class of the restore and migration wizards. An instance handles one HTTP request.

    An `order` argument is a `RestoreOrder` or a `MigrationOrder`, depending on the subclass.
    """

    template: str
    review_template: str
    kind: str  # "restore" or "migration".

    def __init__(self, owner: OwnedAdmin[Any], request: HttpRequest) -> None:
        self.owner = owner
        self.request = request
        self.by = current_user(request)

    @abstractmethod
    def build_forms(self, data: Any = None, initial: Initial | None = None) -> Forms:
        """Return the wizard's forms, keyed by the names that the template uses for them.

        They are bound to `data` or filled with `initial`. The keys must include "target" and "options".
        """

    @abstractmethod
    def initial(self) -> Initial:
        """Return the initial form values for the first page."""

    @abstractmethod
    def build_request(self, forms: Forms, choices: Choices) -> Any:
        """Build the restore or migration request from the wizard's valid forms. May raise `USER_ERRORS`."""

    @abstractmethod
    def new_database_name(self, forms: Forms) -> str:
        """Return an unused name to suggest for a new database. May raise `USER_ERRORS`."""

    @abstractmethod
    def summary_rows(self, order: Any, check: CheckResult) -> list[tuple[str, str]]:
        """Return (label, value) pairs that summarize what would be restored."""

    # Only some subclasses run a single command.
    def command(self, order: Any, check: CheckResult) -> str:
        """Return the command line that will run, or "" if the job is not a single command."""
        return ""

    def preselect(self, data: Any, check: CheckResult) -> Any:
        """Return the form data with the options that a check suggests, or None if it needs no change."""
        return None

    def effect(self, order: Any, check: CheckResult) -> str:
        """Return what the job will do, for the confirmation step."""
        action = MODE_DESCRIPTIONS.get(order.mode, order.mode)
        return f"pgbr will {action}: {order.target_name} at {check.host}."

    @abstractmethod
    def context(self, forms: Forms) -> dict[str, Any]:
        """Return extra template context, which must include `title`."""

    def dispatch(self) -> HttpResponseBase:
        """Handle a request to the wizard: show the form, apply a preset, run the checks or enqueue the job.

        The submitted `step` selects the action.
        """
        if self.request.method != "POST":
            # With `?check=1`, the initial values are checked immediately.
            return self._render_with_values(self.initial(), check=bool(self.request.GET.get("check")))
        kind, _, what = self.request.POST.get("step", "check").partition(":")
        forms = self.build_forms(self.request.POST)
        if kind == "preset":
            values = {key: submitted_values(form) for key, form in forms.items()}
            values["options"] = RestoreOptionsForm.with_preset(values["options"], what)
            return self._render_with_values(values, check=bool(self.request.POST.get("checked")))
        if not self._all_valid(forms):
            return self.render(forms)
        return self._check(forms, start=kind == "go")

    def render(self, forms: Forms, preflight: PreflightDisplay | None = None) -> HttpResponseBase:
        has_errors = any(form.errors for form in forms.values())
        wrong = has_errors or (preflight is not None and preflight.wrong)
        shown: dict[str, Any] = {"preflight": preflight, "presets": PRESET_LABELS, "forms": forms, **forms}
        shown["preset"] = self._options_form(forms).preset
        shown |= {"kind": self.kind, "has_errors": has_errors, "advanced_open": self.is_advanced_open(forms)}
        shown["focus_checks"] = self._focuses_checks(preflight)
        # Live validation requests get status 200 with the errors in the page.
        shown["invalid"] = wrong and "live" not in self.request.POST
        template = self.template
        if preflight and preflight.check and self.is_review():
            template = self.review_template
            shown["fields"] = hidden_fields(_values_of(forms))
        return render_page(self.owner, self.request, template, **(shown | self.context(forms)))

    def is_review(self) -> bool:
        """Return whether to show the checked request as a summary, without the form."""
        if self.request.method != "POST":
            return "like" not in self.request.GET  # Only `?check=1` has run the checks by now.
        return "review" in self.request.POST and self.request.POST.get("step") != "edit"

    def is_advanced_open(self, forms: Forms) -> bool:
        """Return whether the Advanced section holds an error or a non-default value."""
        options = (form for form in forms.values() if isinstance(form, OptionForm))
        return any(form.is_customized_beyond(form.placed_elsewhere) for form in options)

    def _focuses_checks(self, preflight: PreflightDisplay | None) -> bool:
        """Return whether the page opens at the check results, which the user requested or must review.

        Otherwise it opens at the top, so that the user sees the source and the target first.
        """
        sent = self.request.POST
        if preflight is None or "live" in sent:
            return False
        return sent.get("step") == "check" or bool(preflight.notes)

    def _render_with_values(self, values: Initial, *, check: bool) -> HttpResponseBase:
        forms = self.build_forms(initial=values)
        if not check:
            return self.render(forms)
        sent = _values_of(forms)
        bound = self.build_forms({name: value for name, value in sent.items() if value is not None})
        return self._check(bound) if self._all_valid(bound) else self.render(forms)

    def _check(self, forms: Forms, *, start: bool = False) -> HttpResponseBase:
        try:
            checked = check_order(self.build_request(forms, self._choices(forms)), by=self.by)
            if revised := self.preselect(self._target_form(forms).data, checked.result):
                forms = self.build_forms(revised)
                if not self._all_valid(forms):
                    return self.render(forms)
                checked = check_order(self.build_request(forms, self._choices(forms)), by=self.by)
            preflight = self._preflight_display(checked)
        except InvalidFlags as error:
            for problem in error.problems:
                self._options_form(forms).add_problem(problem)
            return self.render(forms)
        except USER_ERRORS as error:
            return self.render(forms, PreflightDisplay(failure=str(error)))
        if start and (job_id := self._start(checked, preflight)):
            secret_inputs.clear_secrets(self.request)
            return redirect(f"admin:jobs_{self.kind}job_change", job_id)
        return self.render(self._apply_suggestions(forms, preflight), preflight)

    def _choices(self, forms: Forms) -> Choices:
        target = self._target_form(forms)
        name, mode = target.cleaned_data["name"], target.chosen_mode
        name = name or (self.new_database_name(forms) if mode == "new" else None)
        keys = forms["key"].cleaned_data["keys"] if "key" in forms else ()
        return read_choices(name, mode, forms["options"].cleaned_data["given"], keys=keys)

    def _preflight_display(self, checked: Checked[Any]) -> PreflightDisplay:
        order, check = checked.order, checked.result
        token = "" if checked.is_blocked else self._token(order)
        found = PreflightDisplay(check, mode=order.mode, word=order.target_name, token=token)
        found.stops = checked.is_blocked
        found.risks = checked.risks
        found.details, found.command = self.summary_rows(order, check), self.command(order, check)
        found.effect, found.needs_confirmation = self.effect(order, check), checked.needs_confirmation
        return found

    def _start(self, checked: Checked[Any], preflight: PreflightDisplay) -> UUID | None:
        """Enqueue the job if it is the one that the page showed. Otherwise record the reason for display."""
        if not constant_time_compare(self.request.POST.get("token", ""), self._token(checked.order)):
            preflight.notes.append("The form changed, so the checks ran again. Review the results.")
            return None
        try:
            accepted = checked.accepting(self.request.POST.getlist("accept"))
            return accepted.enqueue(self.request.POST.get("word"))
        except NotConfirmed:
            preflight.wrong = True
        except USER_ERRORS as error:
            messages.error(self.request, with_labels(str(error)))
        return None

    def _apply_suggestions(self, forms: Forms, preflight: PreflightDisplay) -> Forms:
        """Return the forms with the restore mode and database name that the preflight checks chose.

        Only values that the user left automatic are replaced.
        """
        target = self._target_form(forms)
        mode, name = target.add_prefix("mode"), target.add_prefix("name")
        unnamed = preflight.mode == "new" and not target.data.get(name)
        automatic = preflight.mode if preflight.needs_confirmation and not target.chosen_mode else ""
        suggestions = {mode: preflight.mode, target.add_prefix("automatic_mode"): automatic}
        # Fill in the free name that pgbr generated, or the connection's database if it no longer exists.
        if unnamed:
            suggestions |= {name: preflight.word, target.add_prefix("suggested"): preflight.word}
        updated = self.build_forms(with_values(target.data, suggestions))
        self._all_valid(updated)
        return updated

    def _all_valid(self, forms: Forms) -> bool:
        # Validate every form, so that each one shows its errors.
        wrong = [form for form in forms.values() if not form.is_valid()]
        return not wrong

    def _target_form(self, forms: Forms) -> DestinationForm:
        found = forms["target"]
        assert isinstance(found, DestinationForm)  # noqa: S101
        return found

    def _options_form(self, forms: Forms) -> OptionForm:
        found = forms["options"]
        assert isinstance(found, OptionForm)  # noqa: S101
        return found

    def _token(self, order: Any) -> str:
        # A migration's URLs are only signed, and the signature does not reveal them.
        values = {name: value for name, value in vars(order).items() if name != "keys"}
        payload = json.dumps([self.by.pk, values], sort_keys=True, default=lambda row: str(row.pk))
        # Create the signer here and not at import time, so that a missing SECRET_KEY is reported by the
        # system checks.
        return Signer(salt=SALT).signature(payload)


def _values_of(forms: Forms) -> dict[str, Any]:
    return {bound.html_name: bound.value() for form in forms.values() for bound in form}


def format_table_count(check: CheckResult) -> str:
    """Return the number of tables in the dump as text, such as "3 tables".

    Return "" for plain SQL, which has no table of contents.
    """
    toc = check.contents.toc
    if toc is None:
        return ""
    count = sum(entry.kind == "TABLE" for entry in toc.entries)
    return "1 table" if count == 1 else f"{count} tables"
