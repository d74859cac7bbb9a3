"""The locked copies on a database's page, and the note that it has none."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse

from dashboard.pages.common.base import current_user
from dashboard.pages.common.views import remember_dismissal
from jobs.models import Database
from schedules.locks.status import UNLOCKED, database_locks

DISMISSED_FOR = timedelta(days=365)


def lock_context(request: HttpRequest, database: Any) -> dict[str, Any]:
    """Return the context of `databases/locks.html`, for a row of the database admin's queryset."""
    locks = database_locks([database], with_pitr=current_user(request).is_superuser)[database.pk]
    has_backups = database.good_at is not None or locks.pitr is not None
    return {
        "locks": locks,
        "shows_locks": locks.states != {UNLOCKED},
        "shows_lock_note": has_backups and not database.is_target and _cookie(request) not in request.COOKIES,
    }


def dismiss_note(request: HttpRequest, database: Database) -> HttpResponseBase:
    """Hide the note in this browser. The cookie's path limits that to this database."""
    page = reverse("admin:jobs_database_overview", args=[database.pk])
    response = redirect(page)
    remember_dismissal(response, _cookie(request), DISMISSED_FOR, path=page)
    return response


def _cookie(request: HttpRequest) -> str:
    return f"pgbr_lock_note_{current_user(request).pk}"
