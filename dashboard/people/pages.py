"""Helpers shared by the account pages."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.contrib.auth.models import User
from django.http import HttpRequest
from django.template.response import TemplateResponse


def page(request: HttpRequest, template: str, title: str, **context: Any) -> TemplateResponse:
    shared = admin.site.each_context(request) | {"title": title}
    return TemplateResponse(request, f"people/{template}", shared | context)


def takers(old: User) -> list[User]:
    """Return the active users who could receive what `old` owns, up to 500."""
    return list(User.objects.filter(is_active=True).exclude(pk=old.pk).order_by("username")[:500])


def taker(request: HttpRequest, old: User) -> User | None:
    """Return the user specified by `?to=`, or None if it is not an eligible new owner."""
    wanted = request.GET.get("to", "")
    return next((user for user in takers(old) if str(user.pk) == wanted), None)
