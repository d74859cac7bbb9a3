"""The only way to start a session. Passwords, one-time links and single sign-on all end here.

Between the first and the second factor the browser is still anonymous, and its session only names the user.
"""

from __future__ import annotations

import time
from typing import Any

from django.conf import settings
from django.contrib import auth
from django.contrib.auth.models import AnonymousUser, User
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect
from django.urls import reverse
from django.utils.crypto import constant_time_compare
from django.utils.http import url_has_allowed_host_and_scheme

from dashboard.middleware import Middleware
from jobs.models import SecondFactor

BACKEND = "django.contrib.auth.backends.ModelBackend"
PENDING_KEY = "pending_login"  # Session key of a login that waits for its code.
VERIFIED_KEY = "second_factor"  # Session key that is true if this session gave a code.
PENDING_SECONDS = 600


def log_in(request: HttpRequest, user: User, next_url: str | None = None) -> HttpResponse:
    """Log in an active user who has passed the first factor, and return the redirect to send.

    A user with a second factor is sent to the code page instead. `next_url` is ignored if it leads to another
    site.
    """
    next_url = local_url(request, next_url)
    if not SecondFactor.objects.filter(user=user).exists():
        start_session(request, user, verified=False)
        return HttpResponseRedirect(next_url)
    auth.logout(request)  # This also replaces the session key.
    request.session[PENDING_KEY] = {
        "user": user.pk,
        "hash": user.get_session_auth_hash(),
        "next": next_url,
        "until": time.time() + PENDING_SECONDS,
    }
    request.session.set_expiry(PENDING_SECONDS)
    return HttpResponseRedirect(reverse("login-code"))


def pending_login(request: HttpRequest) -> tuple[User, str] | None:
    """Return the user and the next URL of the login that waits for a code.

    It ends after ten minutes, or when the user is deactivated or the password changes.
    """
    pending = request.session.get(PENDING_KEY)
    if pending is None or pending["until"] < time.time():
        return None
    user = User.objects.filter(pk=pending["user"], is_active=True, second_factor__isnull=False).first()
    if user is None or not constant_time_compare(pending["hash"], user.get_session_auth_hash()):
        return None
    return user, pending["next"]


def start_session(request: HttpRequest, user: User, *, verified: bool) -> None:
    """Log the user in. `verified` says that this request carried a correct code."""
    request.has_second_factor = verified  # type: ignore[attr-defined]
    auth.login(request, user, BACKEND)
    request.session.pop(PENDING_KEY, None)
    request.session.set_expiry(None)
    request.session[VERIFIED_KEY] = verified


def refuse_unverified_login(request: HttpRequest, user: User, **_: Any) -> None:
    """Undo a login that skipped the user's second factor, such as one by a library's own view."""
    if not getattr(request, "has_second_factor", False) and SecondFactor.objects.filter(user=user).exists():
        request.session.flush()
        request.user = AnonymousUser()
        raise PermissionDenied("This account needs a second factor.")


def local_url(request: HttpRequest, url: str | None) -> str:
    """Return `url` if it belongs to this site, and otherwise the Overview's."""
    is_local = url_has_allowed_host_and_scheme(url, {request.get_host()}, request.is_secure())
    return url if url and is_local else reverse("admin:index")


def must_enroll(request: HttpRequest) -> bool:
    """Return whether REQUIRE_2FA confines this session to setting up a second factor."""
    return bool(
        settings.REQUIRE_2FA and not request.session.get(VERIFIED_KEY) and request.user.is_authenticated
    )


class RequireSecondFactorMiddleware(Middleware):
    """Middleware that enforces REQUIRE_2FA, also for sessions that began before it was set.

    It must directly follow AuthenticationMiddleware, so that it sees only the session's user, and API tokens
    keep working.
    """

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        path = request.path_info
        # The probes must answer without the database.
        if path in ("/api/health", "/api/ready") or not must_enroll(request):
            return self._get_response(request)
        if path.startswith("/api/") or path == "/metrics":
            request.user = AnonymousUser()
        elif not path.startswith("/login/") and request.path not in map(reverse, ("2fa", "admin:logout")):
            return HttpResponseRedirect(reverse("2fa"))
        return self._get_response(request)
