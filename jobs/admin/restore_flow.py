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

from jobs.admin.base import OwnedAdmin, account
from jobs.admin.option_form import OptionForm, typed
from jobs.admin.pages import REFUSALS, page
from jobs.admin.restore_forms import ASKS, IN_WORDS, LandingForm, RestoreOptions, replaced
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.restore_options import PRESET_LABELS
from jobs.restoring import Check

SALT = "jobs.admin.restore_flow"
LEVELS = ("stop", "warn", "ok")

Forms = dict[str, forms.Form]
Initial = dict[str, dict[str, Any]]  # Maps a form's name to the initial values of its fields.


@dataclass
class Verdict:
    """The result of the preflight checks, for display.

    `word` is the name that the user must type to confirm a destructive mode. `failure` explains why the
    checks could not run.
    """

    check: Check | None = None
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
        return self.mode in ASKS

    @property
    def in_words(self) -> str:
        return IN_WORDS.get(self.mode, self.mode or "no restore mode selected")


class Flow(ABC):
    """Base class that handles one request to a wizard.

    An `order` argument is a `RestoreOrder` or a `MigrationOrder`, depending on the subclass.
    """

    template: str

    def __init__(self, owner: OwnedAdmin[Any], request: HttpRequest) -> None:
        self.owner = owner
        self.request = request
        self.by = account(request)

    @abstractmethod
    def make(self, data: Any = None, initial: Initial | None = None) -> Forms:
        """Return the forms, bound to `data` or filled with `initial`, keyed by their template names.

        The keys must include "target" and "options".
        """

    @abstractmethod
    def initial(self) -> Initial:
        """Return the initial form values for the first page."""

    @abstractmethod
    def order(self, forms: Forms) -> Any:
        """Build the job request from valid forms. Its mode may be empty. May raise `REFUSALS`."""

    @abstractmethod
    def look(self, order: Any) -> Check:
        """Run the preflight checks, using the suggested mode if none is set. May raise `REFUSALS`."""

    @abstractmethod
    def enqueue(self, order: Any) -> HttpResponseBase:
        """Enqueue the job and redirect to its page. May raise `REFUSALS`."""

    @abstractmethod
    def held(self, order: Any, check: Check) -> list[tuple[str, str]]:
        """Return (label, value) pairs that summarize what would be restored."""

    # Only some subclasses run a single command.
    def command(self, order: Any, check: Check) -> str:  # noqa: ARG002
        """Return the command line that will run, or "" if the job is not a single command."""
        return ""

    @abstractmethod
    def signed(self, order: Any) -> dict[str, Any]:
        """Return all values that identify the job request, in JSON-serializable form, for signing."""

    @abstractmethod
    def context(self, forms: Forms) -> dict[str, Any]:
        """Return extra template context, which must include `title`."""

    def answer(self) -> HttpResponseBase:
        """Return the response: the first page, or the result of the submitted `step`."""
        if self.request.method != "POST":
            return self._first()
        pressed = self.request.POST.get("step", "check")
        kind, _, what = pressed.partition(":")
        if kind == "preset":
            values = self._entered()
            values["options"] = RestoreOptions.with_preset(values["options"], what)
            return self._filled(values, check=bool(self.request.POST.get("checked")))
        made = self.make(self.request.POST)
        if not self._valid(made):
            return self.show(made)
        return self._go(made) if kind == "go" else self._check(made)

    def show(self, made: Forms, verdict: Verdict | None = None) -> HttpResponseBase:
        wrong = any(form.errors for form in made.values()) or (verdict is not None and verdict.wrong)
        shown: dict[str, Any] = {"verdict": verdict, "presets": PRESET_LABELS, "forms": made, **made}
        response = page(self.owner, self.request, self.template, **(shown | self.context(made)))
        # Live validation requests get status 200 with the errors in the page.
        response.status_code = 400 if wrong and "live" not in self.request.POST else 200
        return response

    def _first(self) -> HttpResponseBase:
        """Render the first page. With `?check=1`, check the initial values immediately."""
        return self._filled(self.initial(), check=bool(self.request.GET.get("check")))

    def _filled(self, values: Initial, *, check: bool) -> HttpResponseBase:
        made = self.make(initial=values)
        if not check:
            return self.show(made)
        sent = {bound.html_name: bound.value() for form in made.values() for bound in form}
        bound = self.make({name: value for name, value in sent.items() if value is not None})
        return self._check(bound) if self._valid(bound) else self.show(made)

    def _check(self, made: Forms, *notes: str) -> HttpResponseBase:
        try:
            verdict = self._verdict(made)
        except InvalidFlags as error:
            for problem in error.problems:
                self._options(made).blame(problem)
            return self.show(made)
        except REFUSALS as error:
            verdict = Verdict(failure=str(error))
        verdict.notes += notes
        return self.show(self._settled(made, verdict), verdict)

    def _verdict(self, made: Forms) -> Verdict:
        order = replace(self.order(made), mode=self._target(made).chosen_mode)
        check = self.look(order)
        if not order.mode:
            order = replace(order, mode=check.suggested_mode)
        token = "" if check.stops else self._token(order)
        found = Verdict(check, mode=order.mode, word=order.target_name, token=token)
        found.held, found.command = self.held(order, check), self.command(order, check)
        return found

    def _go(self, made: Forms) -> HttpResponseBase:
        try:
            order = self.order(made)
            if not constant_time_compare(self.request.POST.get("token", ""), self._token(order)):
                return self._check(made, "Something was changed since the last check, so this is a new one.")
            if order.mode in ASKS and self.request.POST.get("word", "") != order.target_name:
                return self._asked_again(made)
            return self.enqueue(order)
        except REFUSALS as error:
            messages.error(self.request, str(error))
            return self._check(made)

    def _asked_again(self, made: Forms) -> HttpResponseBase:
        verdict = self._verdict(made)
        verdict.wrong = True
        return self.show(self._settled(made, verdict), verdict)

    def _settled(self, made: Forms, verdict: Verdict) -> Forms:
        """Return the forms with the automatic mode and name replaced by those that the check selected."""
        if verdict.check is None:
            return made
        target = self._target(made)
        mode, name = target.add_prefix("mode"), target.add_prefix("name")
        unnamed = verdict.mode == "new" and not target.data.get(name)
        automatic = verdict.mode if verdict.asks and not target.chosen_mode else ""
        said = {mode: verdict.mode, target.add_prefix("automatic_mode"): automatic}
        # Fill in the free name that pgbr generated, or the connection's database if it no longer exists.
        if unnamed:
            said |= {name: verdict.word, target.add_prefix("suggested"): verdict.word}
        settled = self.make(replaced(target.data, said))
        self._valid(settled)
        return settled

    def _entered(self) -> Initial:
        """Return the raw submitted values of all forms, whether or not they are valid."""
        return {key: typed(form) for key, form in self.make(self.request.POST).items()}

    def _valid(self, made: Forms) -> bool:
        # Validate every form, so that each one shows its errors.
        wrong = [form for form in made.values() if not form.is_valid()]
        return not wrong

    def _target(self, made: Forms) -> LandingForm:
        found = made["target"]
        assert isinstance(found, LandingForm)  # noqa: S101
        return found

    def _options(self, made: Forms) -> OptionForm:
        found = made["options"]
        assert isinstance(found, OptionForm)  # noqa: S101
        return found

    def _token(self, order: Any) -> str:
        said = json.dumps([self.by.pk, self.signed(order)], sort_keys=True)
        # Create the signer here and not at import time, so that a missing SECRET_KEY is reported by the
        # system checks.
        return Signer(salt=SALT).signature(said)


def counted_tables(check: Check) -> str:
    """Return the table count as text, or "" for plain SQL, which has no table of contents."""
    toc = check.contents.toc
    if toc is None:
        return ""
    count = sum(entry.kind == "TABLE" for entry in toc.entries)
    return "1 table" if count == 1 else f"{count} tables"


def queued(request: HttpRequest, kind: str, what: str, model: str, job_id: Any) -> HttpResponseBase:
    messages.success(request, f"A {kind} {what} is queued.")
    return redirect(f"admin:jobs_{model}_change", job_id)
