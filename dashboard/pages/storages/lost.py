"""The pages that declare a storage or its host lost, and reverse that."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect

from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.confirm import Confirmation, confirm_action
from dashboard.pages.common.views import report_errors
from jobs import lost_storages as declaration
from jobs.catalog.usable_copies import is_unseen
from jobs.models import Storage
from jobs.runtime.host_identity import home_name, host_of
from pgbr.util.text import format_names


def loss_context(storage: Storage, user: User) -> dict[str, Any]:
    """Return what a storage's page shows about its loss. `other_host` is set if the user may declare it."""
    is_elsewhere = storage.is_local and storage.home not in ("", home_name())
    other_host = host_of(storage.home) if is_elsewhere and user.is_superuser else ""
    return {"unseen": is_unseen(storage), "other_host": other_host}


def lost_view(owner: OwnedAdmin[Storage], request: HttpRequest, storage: Storage) -> HttpResponseBase:
    """Ask for confirmation, then declare the storage lost, or with `?host=1` its host."""
    user, back, whole_host = current_user(request), owner.detail_url(storage), "host" in request.GET
    response: HttpResponseBase = redirect(back)  # if the request is refused
    with report_errors(request):
        storages = declaration.select_storages(storage, user, whole_host=whole_host, lost=False)
        found = declaration.consequences(storages, user)
        names = format_names(each.name for each in storages)

        def declare() -> HttpResponseBase:
            _report(request, f"Declared {names} lost.", declaration.declare_lost(storages, by=user))
            return redirect(back)

        word = host_of(storage.home) if whole_host else storage.name
        plan = Confirmation(
            title=f"Declare the {'host' if whole_host else 'storage'} {word} lost",
            word=word,
            steps=[f"pgbr stops using {names}, and the copies there stop counting.", *found.effects],
            lost=found.losses,
            kept=[declaration.KEPT],
            verb="Declare lost",
            purpose="declare it lost",
            unchanged="Nothing was changed.",
        )
        response = confirm_action(owner, request, plan, declare, back=back)
    return response  # noqa: RET504


def undo_lost_view(owner: OwnedAdmin[Storage], request: HttpRequest, storage: Storage) -> HttpResponseBase:
    with report_errors(request):
        notes = declaration.undo_lost([storage], by=current_user(request))
        _report(request, f"pgbr uses {storage.name} again.", notes)
    return redirect(owner.detail_url(storage))


def _report(request: HttpRequest, result: str, notes: list[str]) -> None:
    messages.success(request, result)
    for note in notes:
        messages.warning(request, note)
