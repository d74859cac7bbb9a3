"""The user's own account page: role, password and active sessions."""

from __future__ import annotations

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from dashboard.people import sessions
from dashboard.people.pages import page
from dashboard.zones import COOKIE
from jobs.admin.base import account
from jobs.roles import IN_WORDS, role_of
from jobs.services import record


@require_safe
def own(request: HttpRequest) -> HttpResponseBase:
    user = account(request)
    return page(
        request, "account.html", "Your account",
        role=role_of(user),
        may=IN_WORDS[role_of(user)],
        sessions=sessions.open_ones(user, request.session.session_key),
        zone=timezone.get_current_timezone_name(),
        zone_is_known=COOKIE in request.COOKIES,
        now=timezone.localtime(),
    )  # fmt: skip


@require_POST
def end_other_sessions(request: HttpRequest) -> HttpResponseBase:
    ended = sessions.end(account(request), but=request.session.session_key)
    if ended:
        record(account(request), "log out elsewhere", account(request), sessions=ended)
    many = "1 session" if ended == 1 else f"{ended} sessions"
    messages.success(request, f"{many} ended." if ended else "You are logged in nowhere else.")
    return redirect("account")
