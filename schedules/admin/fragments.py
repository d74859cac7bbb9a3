"""HTML fragments that the schedule form fetches while the user types.

Without JavaScript, the form's buttons render the same fragments as part of the page.
"""

from __future__ import annotations

from uuid import UUID

from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render

from jobs.admin.common.base import current_user
from jobs.services import visible_to
from schedules.admin.form_set import FormFactory
from schedules.admin.retention_preview import preview_retention
from schedules.admin.timing import TimingForm
from schedules.models import Schedule


def timing_fragment(request: HttpRequest) -> HttpResponse:
    """Render the submitted schedule timing in words with its next runs, or the form's errors."""
    form = TimingForm(request.GET)
    found = form.reading()
    return render(request, "schedules/reading.html", {"reading": found, "timing": form})


def retention_fragment(request: HttpRequest) -> HttpResponse:
    """Render the retention preview for the whole submitted form.

    The `schedule` parameter is the id of the schedule being edited.
    """
    factory = FormFactory(current_user(request), _requested_schedule(request))
    parts = factory.bound_forms(request.POST)
    if not parts.are_valid({"rows", "keeping"}):
        return render(request, "schedules/preview.html", {"wrong": parts})
    found = preview_retention(factory.schedule, parts)
    return render(request, "schedules/preview.html", {"preview": found})


def _requested_schedule(request: HttpRequest) -> Schedule | None:
    given = request.POST.get("schedule", "")
    if not given:
        return None
    try:
        schedule_id = UUID(given)
    except ValueError:
        raise Http404("There is no such schedule.") from None
    found = (
        visible_to(current_user(request), Schedule.objects.filter(pk=schedule_id))
        .select_related("user")
        .first()
    )
    if found is None:
        raise Http404(f"There is no schedule {schedule_id}.")
    return found
