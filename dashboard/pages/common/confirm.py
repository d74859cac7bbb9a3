"""A confirmation page for destructive actions, which lists their effects and asks for a name."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from django.contrib import messages
from django.contrib.admin.options import ModelAdmin
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect

from dashboard.pages.common.views import render_page
from jobs.risks.found import FoundRisk


@dataclass(frozen=True)
class Confirmation:
    """The contents of a confirmation page.

    The user must type `word` to confirm. If it is empty, pressing the button is enough. If `blocked` contains
    any reasons, the action is refused. `verb` is the button's label, `purpose` completes the sentence "Type
    <word> to", and `steps` explains any effects that are not obvious. `lost` and `kept` list what is
    deleted and what remains. `cannot` introduces the reasons in `blocked`, and `unchanged` is shown if the
    user types something else. `risks` get a box each, to accept them.
    """

    title: str
    word: str
    lost: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    blocked: list[str] = field(default_factory=list)
    steps: list[str] = field(default_factory=list)
    risks: list[FoundRisk] = field(default_factory=list)
    verb: str = "Delete"
    purpose: str = "delete permanently"
    cannot: str = "This cannot be deleted now."
    unchanged: str = "Nothing was deleted."


def confirm_action(
    owner: ModelAdmin[Any],
    request: HttpRequest,
    plan: Confirmation,
    destroy: Callable[[], HttpResponseBase],
    *,
    back: str,
    retry_on: type[Exception] | tuple[()] = (),
) -> HttpResponseBase:
    """Show the confirmation page, or call `destroy` if the user has confirmed with the right word.

    If `destroy` raises `retry_on`, show the error on the confirmation page.
    """
    typed = request.POST.get("word", "").strip()
    asked = request.method == "POST" and not plan.blocked
    if asked and (not plan.word or typed == plan.word.strip()):
        try:
            return destroy()
        except retry_on as error:
            messages.error(request, str(error))
            return redirect(request.get_full_path())
    return render_page(
        owner, request, "common/confirm.html", plan.title, invalid=asked, plan=plan, back=back, wrong=asked
    )
