"""Helpers shared by the schedule pages."""

from __future__ import annotations

from typing import Any

from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.http import url_has_allowed_host_and_scheme

from dashboard.pages.common import views
from schedules.cron import CronError

# Exceptions whose messages are suitable to show to the user.
USER_ERRORS = (*views.USER_ERRORS, CronError)

DETAIL_VIEW = "admin:schedules_schedule_change"


def schedule_url(step: str, schedule_id: Any) -> str:
    return reverse(f"admin:schedules_schedule_{step}", args=[schedule_id])


def redirect_back(request: HttpRequest, fallback: str) -> HttpResponseBase:
    """Redirect to the referring page if it is on this site, or to `fallback` if not."""
    referer = request.headers.get("Referer", "")
    safe = url_has_allowed_host_and_scheme(referer, {request.get_host()}, require_https=request.is_secure())
    return redirect(referer if safe else fallback)
