"""Views for the Overview, the fragments that it refreshes, and its buttons."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date
from typing import Any, cast
from uuid import UUID

from django.contrib import messages
from django.contrib.admin.views.decorators import staff_member_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST, require_safe

from dashboard.health.problems import worker_states, workers_per_queue
from dashboard.pages.common.base import current_user
from dashboard.pages.common.views import remember_dismissal
from dashboard.pages.databases.actions import describe_destination
from dashboard.pages.overview import checklist, page
from dashboard.pages.overview.daily_history import backup_list_url, last_days
from dashboard.pages.overview.jobs import current_jobs_context
from dashboard.pages.schedules.helpers import DETAIL_VIEW, USER_ERRORS, redirect_back
from jobs.models import Database
from jobs.services import visible_to
from schedules import nightly, self_backup
from schedules.models import Schedule


def staff_read_only[View: Callable[..., HttpResponseBase]](view: View) -> View:
    """Decorate a view as read-only, uncached and for staff. Others are redirected to the login."""
    guarded: Any = staff_member_required(login_url="admin:login")(view)
    return cast(View, never_cache(require_safe(guarded)))


def index_context(request: HttpRequest) -> dict[str, Any]:
    user = current_user(request)
    dismissed = checklist.dismissal_cookie(user) in request.COOKIES
    return page.overview_context(user, request.GET.dict(), show_checklist=not dismissed)


def _database_or_404(request: HttpRequest, database_id: UUID) -> Database:
    found = visible_to(current_user(request), Database.objects.filter(pk=database_id)).first()
    if found is None:
        raise Http404(f"There is no database {database_id}.")
    return found


@staff_read_only
def current_jobs_fragment(request: HttpRequest) -> HttpResponse:
    """Render the Overview's section of running and queued jobs as an HTML fragment.

    The page refetches it whenever a job makes progress.
    """
    workers = workers_per_queue(worker_states())
    return render(
        request, "overview/now.html", current_jobs_context(current_user(request)) | {"workers": workers}
    )


@staff_read_only
def backups_of_day(request: HttpRequest, database_id: UUID, day: str = "") -> HttpResponse:
    """Redirect to a database's backups for one day in the viewer's time zone, or the last 30 days."""
    found = _database_or_404(request, database_id)
    days = last_days(timezone.localdate())
    try:
        if day:
            first = last = date.fromisoformat(day)
        else:
            first, last = days[0], days[-1]
        return HttpResponseRedirect(backup_list_url(found, first, last))
    except (ValueError, OverflowError) as error:
        raise Http404(f"{day} is not a valid date.") from error


@require_POST
def dismiss_checklist(request: HttpRequest) -> HttpResponseBase:
    """Hide the setup checklist in this browser. The cookie lasts as long as the checklist could be shown."""
    response = redirect("admin:index")
    remember_dismissal(response, checklist.dismissal_cookie(current_user(request)), checklist.MAX_AGE)
    return response


@require_POST
def add_nightly_schedule(request: HttpRequest, database_id: UUID) -> HttpResponseBase:
    """Create a database's first schedule in the viewer's time zone, and return to the referring page."""
    database = _database_or_404(request, database_id)
    zone = timezone.get_current_timezone_name()
    try:
        schedule, is_new = nightly.ensure_schedule(database, zone, by=current_user(request))
    except USER_ERRORS as error:
        messages.error(request, f"Could not schedule backups of {database.name}: {error}")
    else:
        if is_new:
            _report_new_schedule(request, schedule)
        else:
            messages.info(request, f"{database.name} already has a schedule: {schedule.name}.")
    return redirect_back(request, reverse("admin:jobs_database_overview", args=[database.pk]))


def _report_new_schedule(request: HttpRequest, schedule: Schedule) -> None:
    summary = (
        f"{schedule.database.name} will be backed up every night at 03:30 ({schedule.timezone}), keeping "
        f"{schedule.keep_daily} daily, {schedule.keep_weekly} weekly and {schedule.keep_monthly} monthly "
        f"backups in {describe_destination(schedule.database)}. A backup that blocks the application gives "
        "way and is re-run, which transfers everything again."
    )
    if schedule.drill_days:
        messages.success(request, f"{summary} A drill tests one backup every week.")
    else:
        reason = "the storage is encrypted and pgbr does not have its private key"
        messages.warning(request, f"{summary} Drills are disabled because {reason}.")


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
