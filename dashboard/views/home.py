"""Views for the Overview, the fragments that it refreshes, and its buttons."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date
from typing import Any, TypeVar, cast
from uuid import UUID

from django.contrib import messages
from django.contrib.admin.views.decorators import staff_member_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST, require_safe

from dashboard import queries
from dashboard.home import page
from dashboard.home.daily_history import backup_list_url, last_days
from dashboard.home.jobs import current_jobs_context
from jobs.admin.common.base import current_user
from jobs.health.problems import worker_states
from jobs.models import Database
from jobs.services import visible_to
from schedules import self_backup
from schedules.admin.pages import DETAIL_VIEW, USER_ERRORS

View = TypeVar("View", bound=Callable[..., HttpResponseBase])


def staff_read_only(view: View) -> View:
    """Decorate a view as read-only, uncached and for staff. Others are redirected to the login."""
    guarded: Any = staff_member_required(login_url="admin:login")(view)
    return cast(View, never_cache(require_safe(guarded)))


def index_context(request: HttpRequest) -> dict[str, Any]:
    return page.overview_context(current_user(request), request.GET.dict())


@staff_read_only
def current_jobs_fragment(request: HttpRequest) -> HttpResponse:
    """Render the Overview's section of running and queued jobs as an HTML fragment.

    The page refetches it whenever a job makes progress.
    """
    workers = queries.workers_per_queue(worker_states())
    return render(
        request, "home/now.html", current_jobs_context(current_user(request)) | {"workers": workers}
    )


@staff_read_only
def backups_of_day(request: HttpRequest, database_id: UUID, day: str = "") -> HttpResponse:
    """Redirect to a database's backups for one day in the viewer's time zone, or the last 30 days."""
    found = visible_to(current_user(request), Database.objects.filter(pk=database_id)).first()
    if found is None:
        raise Http404(f"There is no database {database_id}.")
    days = last_days(timezone.localdate())
    try:
        first, last = (date.fromisoformat(day),) * 2 if day else (days[0], days[-1])
        return HttpResponseRedirect(backup_list_url(found, first, last))
    except (ValueError, OverflowError) as error:
        raise Http404(f"{day} is not a valid date.") from error


@require_POST
def enable_self_backup(request: HttpRequest) -> HttpResponseBase:
    try:
        schedule = self_backup.ensure_schedule(by=current_user(request))
    except USER_ERRORS as error:
        messages.error(request, str(error))
        return redirect("admin:index")
    message = (
        "Backups of the metadata database are now scheduled. "
        "Keep a separate copy of ENCRYPTION_KEY, because backups do not include it."
    )
    messages.success(request, message)
    return redirect(DETAIL_VIEW, schedule.pk)
