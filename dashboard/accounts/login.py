"""The only way to start a session. Passwords, one-time links and single sign-on all end here."""

from __future__ import annotations

from django.contrib import auth
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import reverse
from django.utils.http import url_has_allowed_host_and_scheme

BACKEND = "django.contrib.auth.backends.ModelBackend"


def log_in(request: HttpRequest, user: User, next_url: str | None = None) -> HttpResponse:
    """Log in an active user who has passed the first factor, and return the redirect to send.

    `next_url` is ignored if it leads to another site.
    """
    auth.login(request, user, BACKEND)
    return HttpResponseRedirect(local_url(request, next_url))


def local_url(request: HttpRequest, url: str | None) -> str:
    """Return `url` if it belongs to this site, and otherwise the Overview's."""
    is_local = url_has_allowed_host_and_scheme(url, {request.get_host()}, request.is_secure())
    return url if url and is_local else reverse("admin:index")
