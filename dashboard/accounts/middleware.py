"""Middleware that rejects every request that the user's role does not allow.

Checking in middleware means that no view can be missed. The required role is looked up in
`dashboard.accounts.permissions` by URL name. Anonymous requests are left to the views, which reject them. The
services check roles again, to cover management commands.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponseBase, JsonResponse
from django.shortcuts import render
from django.urls import ResolverMatch

from dashboard.accounts.permissions import URL_RULES, VIEW, AccessLevel, role_for_action
from jobs.roles import ROLE_DESCRIPTIONS, Role, has_role, role_of

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
CHANGELIST_SUFFIX = "_changelist"
PROBE_VIEWS = frozenset(
    {"health", "ready"}
)  # These must answer without the database, so the user is not loaded.


class RoleMiddleware:
    """Middleware that answers 403 if the user's role does not allow the request.

    It must come after AuthenticationMiddleware.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        return self._get_response(request)

    def process_view(self, request: HttpRequest, *_: Any) -> HttpResponseBase | None:
        match = request.resolver_match
        if match is not None and match.view_name in PROBE_VIEWS:
            return None
        user = request.user
        if not isinstance(user, User) or not user.is_active:
            return None
        needed = required_level(request)
        return None if _has_level(user, needed) else forbidden_response(request, user, needed)


def required_level(request: HttpRequest) -> AccessLevel:
    """Return the role, or "superuser", that the request requires."""
    match = request.resolver_match
    name = match.view_name if match is not None else ""
    rule = URL_RULES.get(name, VIEW)
    if request.method in SAFE_METHODS:
        return rule.look
    if match is not None and name.endswith(CHANGELIST_SUFFIX) and rule is VIEW:
        return _changelist_role(request, match)
    return rule.act


def _changelist_role(request: HttpRequest, match: ResolverMatch) -> Role:
    """Return the role required for a POST to an admin list page.

    If several actions are submitted, this is the highest role among them, since Django picks which one runs.
    """
    model = (match.url_name or "").removesuffix(CHANGELIST_SUFFIX)
    actions = [action for action in request.POST.getlist("action") if action]
    if not actions or "_save" in request.POST:
        return Role.ADMIN if "_save" in request.POST else Role.OPERATOR
    return max(role_for_action(model, action) for action in actions)


def _has_level(user: User, needed: AccessLevel) -> bool:
    return user.is_superuser if isinstance(needed, str) else has_role(user, needed)


def forbidden_response(request: HttpRequest, user: User, needed: AccessLevel) -> HttpResponseBase:
    """Return a 403 response that states the required role and who can grant it."""
    required = "a superuser" if isinstance(needed, str) else needed.article
    if request.path.startswith("/api/"):
        message = f"This takes {required}; {user.get_username()} is {role_of(user).article}."
        return JsonResponse({"error": f"{message} A superuser can give another role."}, status=403)
    context = {
        "takes": required,
        "does": "manages accounts" if isinstance(needed, str) else ROLE_DESCRIPTIONS[needed],
        "role": role_of(user).article,
        "may": ROLE_DESCRIPTIONS[role_of(user)],
    }
    return render(request, "people/role_needed.html", context, status=403)
