"""The base wizard for restores and migrations: form, preflight checks, then enqueue.

It works without JavaScript. The checked request is signed into the page, so any later change triggers a new
check. The worker repeats the checks, so a stale page does no harm.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from dataclasses import dataclass, field, replace
from typing import Any

from django import forms
from django.contrib import messages
from django.core.signing import Signer
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.utils.crypto import constant_time_compare

from jobs.admin.common.base import OwnedAdmin, current_user
from jobs.admin.common.option_form import OptionForm, submitted_values
from jobs.admin.common.views import USER_ERRORS, render_page
from jobs.admin.restores.forms import (
    DESTRUCTIVE_MODES,
    MODE_DESCRIPTIONS,
    DestinationForm,
    RestoreOptionsForm,
    with_values,
)
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.restore.options import PRESET_LABELS
from jobs.restore.check import CheckResult

SALT = "jobs.admin.restore_flow"
LEVELS = ("stop", "warn", "ok")

Forms = dict[str, forms.Form]
Initial = dict[str, dict[str, Any]]  # Maps a form's name to the initial values of its fields.


@dataclass
class PreflightDisplay:
    """The result of the preflight checks, for display.

    `word` is the name that the user must type to confirm a destructive mode. `failure` explains why the
    checks could not run.
    """

    check: CheckResult | None = None
    held: list[tuple[str, str]] = field(default_factory=list)
    command: str = ""
    failure: str = ""
    mode: str = ""
    word: str = ""
    token: str = ""
    notes: list[str] = field(default_factory=list)
    wrong: bool = False

    @property
    def findings(self) -> list[Any]:
        found = self.check.findings if self.check else []
        return sorted(found, key=lambda finding: LEVELS.index(finding.level))

    @property
    def stops(self) -> bool:
        return self.check is None or self.check.stops

    @property
    def asks(self) -> bool:
        """Return whether the user must confirm by typing the target's name."""
        return self.mode in DESTRUCTIVE_MODES

    @property
    def in_words(self) -> str:
        return MODE_DESCRIPTIONS.get(self.mode, self.mode or "no restore mode selected")


class BaseWizard(ABC):
    """Base class that handles one request to a wizard.

    An `order` argument is a `RestoreOrder` or a `MigrationOrder`, depending on the subclass.
    """

    template: str

    def __init__(self, owner: OwnedAdmin[Any], request: HttpRequest) -> None:
        self.owner = owner
        self.request = request
        self.by = current_user(request)

    @abstractmethod
    def build_forms(self, data: Any = None, initial: Initial | None = None) -> Forms:
        """Return the forms, bound to `data` or filled with `initial`, keyed by their template names.

        The keys must include "target" and "options".
        """

    @abstractmethod
    def initial(self) -> Initial:
        """Return the initial form values for the first page."""

    @abstractmethod
    def build_request(self, forms: Forms) -> Any:
        """Build the job request from valid forms. Its mode may be empty. May raise `USER_ERRORS`."""

    @abstractmethod
    def run_preflight(self, order: Any) -> CheckResult:
        """Run the preflight checks, using the suggested mode if none is set. May raise `USER_ERRORS`."""

    @abstractmethod
    def enqueue(self, order: Any) -> HttpResponseBase:
        """Enqueue the job and redirect to its page. May raise `USER_ERRORS`."""

    @abstractmethod
    def summary_rows(self, order: Any, check: CheckResult) -> list[tuple[str, str]]:
        """Return (label, value) pairs that summarize what would be restored."""

    # Only some subclasses run a single command.
    def command(self, order: Any, check: CheckResult) -> str:
        """Return the command line that will run, or "" if the job is not a single command."""
        return ""

    @abstractmethod
    def signed_values(self, order: Any) -> dict[str, Any]:
        """Return all values that identify the job request, in JSON-serializable form, for signing."""

    @abstractmethod
    def context(self, forms: Forms) -> dict[str, Any]:
        """Return extra template context, which must include `title`."""

    def dispatch(self) -> HttpResponseBase:
        """Return the response: the first page, or the result of the submitted `step`."""
        if self.request.method != "POST":
            return self._first_page()
        pressed = self.request.POST.get("step", "check")
        kind, _, what = pressed.partition(":")
        if kind == "preset":
            values = self._submitted_values()
            values["options"] = RestoreOptionsForm.with_preset(values["options"], what)
            return self._render_with_values(values, check=bool(self.request.POST.get("checked")))
        made = self.build_forms(self.request.POST)
        if not self._all_valid(made):
            return self.render(made)
        return self._submit(made) if kind == "go" else self._check(made)

    def render(self, made: Forms, verdict: PreflightDisplay | None = None) -> HttpResponseBase:
        wrong = any(form.errors for form in made.values()) or (verdict is not None and verdict.wrong)
        shown: dict[str, Any] = {"verdict": verdict, "presets": PRESET_LABELS, "forms": made, **made}
        response = render_page(self.owner, self.request, self.template, **(shown | self.context(made)))
        # Live validation requests get status 200 with the errors in the page.
        response.status_code = 400 if wrong and "live" not in self.request.POST else 200
        return response

    def _first_page(self) -> HttpResponseBase:
        """Render the first page. With `?check=1`, check the initial values immediately."""
        return self._render_with_values(self.initial(), check=bool(self.request.GET.get("check")))

    def _render_with_values(self, values: Initial, *, check: bool) -> HttpResponseBase:
        made = self.build_forms(initial=values)
        if not check:
            return self.render(made)
        sent = {bound.html_name: bound.value() for form in made.values() for bound in form}
        bound = self.build_forms({name: value for name, value in sent.items() if value is not None})
        return self._check(bound) if self._all_valid(bound) else self.render(made)

    def _check(self, made: Forms, *notes: str) -> HttpResponseBase:
        try:
            verdict = self._preflight_display(made)
        except InvalidFlags as error:
            for problem in error.problems:
                self._options_form(made).add_problem(problem)
            return self.render(made)
        except USER_ERRORS as error:
            verdict = PreflightDisplay(failure=str(error))
        verdict.notes += notes
        return self.render(self._apply_suggestions(made, verdict), verdict)

    def _preflight_display(self, made: Forms) -> PreflightDisplay:
        order = replace(self.build_request(made), mode=self._target_form(made).chosen_mode)
        check = self.run_preflight(order)
        if not order.mode:
            order = replace(order, mode=check.suggested_mode)
        token = "" if check.stops else self._token(order)
        found = PreflightDisplay(check, mode=order.mode, word=order.target_name, token=token)
        found.held, found.command = self.summary_rows(order, check), self.command(order, check)
        return found

    def _submit(self, made: Forms) -> HttpResponseBase:
        try:
            order = self.build_request(made)
            if not constant_time_compare(self.request.POST.get("token", ""), self._token(order)):
                return self._check(made, "Something was changed since the last check, so this is a new one.")
            if order.mode in DESTRUCTIVE_MODES and self.request.POST.get("word", "") != order.target_name:
                return self._ask_again(made)
            return self.enqueue(order)
        except USER_ERRORS as error:
            messages.error(self.request, str(error))
            return self._check(made)

    def _ask_again(self, made: Forms) -> HttpResponseBase:
        verdict = self._preflight_display(made)
        verdict.wrong = True
        return self.render(self._apply_suggestions(made, verdict), verdict)

    def _apply_suggestions(self, made: Forms, verdict: PreflightDisplay) -> Forms:
        """Return the forms with the automatic mode and name replaced by those that the check selected."""
        if verdict.check is None:
            return made
        target = self._target_form(made)
        mode, name = target.add_prefix("mode"), target.add_prefix("name")
        unnamed = verdict.mode == "new" and not target.data.get(name)
        automatic = verdict.mode if verdict.asks and not target.chosen_mode else ""
        said = {mode: verdict.mode, target.add_prefix("automatic_mode"): automatic}
        # Fill in the free name that pgbr generated, or the connection's database if it no longer exists.
        if unnamed:
            said |= {name: verdict.word, target.add_prefix("suggested"): verdict.word}
        settled = self.build_forms(with_values(target.data, said))
        self._all_valid(settled)
        return settled

    def _submitted_values(self) -> Initial:
        """Return the raw submitted values of all forms, whether or not they are valid."""
        return {key: submitted_values(form) for key, form in self.build_forms(self.request.POST).items()}

    def _all_valid(self, made: Forms) -> bool:
        # Validate every form, so that each one shows its errors.
        wrong = [form for form in made.values() if not form.is_valid()]
        return not wrong

    def _target_form(self, made: Forms) -> DestinationForm:
        found = made["target"]
        assert isinstance(found, DestinationForm)  # noqa: S101
        return found

    def _options_form(self, made: Forms) -> OptionForm:
        found = made["options"]
        assert isinstance(found, OptionForm)  # noqa: S101
        return found

    def _token(self, order: Any) -> str:
        said = json.dumps([self.by.pk, self.signed_values(order)], sort_keys=True)
        # Create the signer here and not at import time, so that a missing SECRET_KEY is reported by the
        # system checks.
        return Signer(salt=SALT).signature(said)


def format_table_count(check: CheckResult) -> str:
    """Return the table count as text, or "" for plain SQL, which has no table of contents."""
    toc = check.contents.toc
    if toc is None:
        return ""
    count = sum(entry.kind == "TABLE" for entry in toc.entries)
    return "1 table" if count == 1 else f"{count} tables"


def redirect_to_job(request: HttpRequest, kind: str, what: str, model: str, job_id: Any) -> HttpResponseBase:
    messages.success(request, f"A {kind} {what} is queued.")
    return redirect(f"admin:jobs_{model}_change", job_id)
