"""Views for the Overview and the fragments that it refreshes."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date
from typing import Any, TypeVar, cast
from uuid import UUID

from django.contrib.admin.views.decorators import staff_member_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect
from django.shortcuts import render
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from dashboard import queries
from dashboard.home import page
from dashboard.home.now import now as now_context
from dashboard.home.strips import last_days, list_of
from jobs.admin.base import account
from jobs.models import Database
from jobs.services import visible_to

View = TypeVar("View", bound=Callable[..., HttpResponseBase])


def entered(view: View) -> View:
    """Decorate a view as read-only, uncached and for staff. Others are redirected to the login."""
    guarded: Any = staff_member_required(login_url="admin:login")(view)
    return cast(View, never_cache(require_safe(guarded)))


def context(request: HttpRequest) -> dict[str, Any]:
    return page.context(account(request), request.GET.dict())


@entered
def now(request: HttpRequest) -> HttpResponse:
    """Render only the "now" region, which the page refetches whenever a job makes progress."""
    shown = now_context(account(request)) | {"workers": queries.workers_per_queue(queries.processes())}
    return render(request, "home/now.html", shown)


@entered
def day(request: HttpRequest, database_id: UUID, day: str = "") -> HttpResponse:
    """Redirect to a database's backups for one day in the viewer's time zone, or the last 30 days."""
    found = visible_to(account(request), Database.objects.filter(pk=database_id)).first()
    if found is None:
        raise Http404(f"There is no database {database_id}.")
    days = last_days(timezone.localdate())
    try:
        first, last = (date.fromisoformat(day),) * 2 if day else (days[0], days[-1])
        return HttpResponseRedirect(list_of(found, first, last))
    except (ValueError, OverflowError) as error:
        raise Http404(f"There is no day {day}.") from error
