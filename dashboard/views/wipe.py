"""The page on which a user deletes all their data and sees which deletions are still pending."""

from __future__ import annotations

from typing import Any

from django.contrib import admin, messages
from django.contrib.auth import authenticate
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.template.response import TemplateResponse
from django.views.decorators.http import require_http_methods

from jobs import wiping, wiping_outlook
from jobs.admin import formats
from jobs.admin.clearing import counted
from jobs.admin.wiped import remains_by_storage
from jobs.models import ActivityEvent, Upload
from jobs.services import ServiceError
from jobs.wiping_outlook import BEHIND, Outlook

PAGE = "wipe-my-data"


@require_http_methods(["GET", "HEAD", "POST"])
def wipe(request: HttpRequest) -> HttpResponse:
    """Show what would be deleted and what remains from an earlier wipe, or handle the form.

    A POST with `step=cancel` cancels the user's jobs. A POST with the username and password deletes
    everything.
    """
    user = request.user
    assert isinstance(user, User)  # noqa: S101
    wrong = ""
    if request.method == "POST":
        if request.POST.get("step") == "cancel":
            _cancel(request, user)
            return redirect(PAGE)
        wrong = _wrong(request, user)
        if not wrong and _wiped(request, user):
            return redirect(PAGE)
    context = _context(request, user) | {"wrong": wrong}
    response = TemplateResponse(request, "wipe.html", context)
    response.status_code = 400 if wrong else 200
    return response


def _context(request: HttpRequest, user: User) -> dict[str, Any]:
    found = wiping_outlook.look(user)
    last = ActivityEvent.objects.filter(owner=user, action="wipe").order_by("-at").first()
    return admin.site.each_context(request) | {
        "title": "Wipe my data",
        "found": found,
        "goes": _goes(found),
        "nothing": not (_goes(found) or found.unfinished),
        "remains": remains_by_storage(user),
        "uploads": Upload.objects.filter(user=user, state="deleting").count(),
        "last": last,
        "behind": last.detail.get(BEHIND) or [] if last and isinstance(last.detail, dict) else [],
    }


def _goes(found: Outlook) -> list[str]:
    """Return sentences that list what would be deleted, most significant first."""
    stored, sent = formats.size(found.bytes), formats.size(found.upload_bytes)
    artifacts = counted(found.copies, "stored artifact")
    own = counted(len(found.storages), "storage")
    lines = [
        (counted(found.backups, "backup"), f", with {artifacts} of {stored}, at once" if artifacts else ""),
        (counted(found.databases, "registered database"), ""),
        (counted(found.schedules, "schedule"), ""),
        (counted(found.restores, "restore"), ": their history"),
        (counted(found.migrations, "migration"), ": their history"),
        (counted(found.uploads, "upload"), f" of {sent}"),
        (own, f" of your own: {', '.join(found.storages)}"),
        (counted(found.samples, "daily figure"), " of what was stored"),
        (counted(found.targets, "notification target"), ", with its address"),
    ]
    return [f"{count}{more}." for count, more in lines if count]


def _cancel(request: HttpRequest, user: User) -> None:
    count = wiping.cancel_all(user)
    said = "They end within seconds: this page shows when none is left."
    messages.success(request, f"{counted(count, 'job') or 'No job'} cancelled. {said}")


def _wrong(request: HttpRequest, user: User) -> str:
    """Return an error if the typed username or password is wrong, otherwise "".

    A wrong password counts as a failed login.
    """
    if request.POST.get("word", "").strip() != user.get_username():
        return "That is not the name of your account. Nothing was wiped."
    known = authenticate(request, username=user.get_username(), password=request.POST.get("password", ""))
    return "" if known == user else "That is not your password. Nothing was wiped."


def _wiped(request: HttpRequest, user: User) -> bool:
    try:
        wiping.wipe(user)
    except ServiceError as error:
        messages.error(request, str(error))
        return False
    left = wiping.remains(user).count()
    if left:
        what = counted(left, "artifact")
        messages.warning(
            request, f"All rows are gone. {what} still to be removed from storage, listed below."
        )
    else:
        messages.success(request, "All your data is wiped.")
    return True
