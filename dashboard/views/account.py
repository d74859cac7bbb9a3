"""The user's own account page: role, password and active sessions."""

from __future__ import annotations

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from dashboard.accounts import sessions
from dashboard.accounts.views import render_account_page
from dashboard.middleware import TIME_ZONE_COOKIE
from jobs.admin.common.base import current_user
from jobs.audit import record_action
from jobs.roles import ROLE_DESCRIPTIONS, role_of


@require_safe
def account_page(request: HttpRequest) -> HttpResponseBase:
    user = current_user(request)
    return render_account_page(
        request, "account.html", "Your account",
        role=role_of(user),
        may=ROLE_DESCRIPTIONS[role_of(user)],
        sessions=sessions.active_sessions(user, request.session.session_key),
        zone=timezone.get_current_timezone_name(),
        zone_is_known=TIME_ZONE_COOKIE in request.COOKIES,
        now=timezone.localtime(),
    )  # fmt: skip


@require_POST
def end_other_sessions(request: HttpRequest) -> HttpResponseBase:
    ended = sessions.end_sessions(current_user(request), but=request.session.session_key)
    if ended:
        record_action(current_user(request), "log out elsewhere", current_user(request), sessions=ended)
    many = "1 session" if ended == 1 else f"{ended} sessions"
    messages.success(request, f"{many} ended." if ended else "You are logged in nowhere else.")
    return redirect("account")
