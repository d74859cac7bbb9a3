"""The base admin for backups, restores and migrations, and the timeline on a job's detail page."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from typing import Any
from uuid import UUID

from django.contrib import admin, messages
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.health.problems import live_workers
from dashboard.pages.common import formats
from dashboard.pages.common.base import LongListAdmin, current_user, visible_row
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.progress import job_progress
from dashboard.pages.common.views import USER_ERRORS, apply_to_rows
from jobs.history import listing
from jobs.history.rerun import rerun_job
from jobs.models import HistoryRow, QueuedJob, TimelineLine
from jobs.models.activity import TimelineEvent
from jobs.models.queue import IN_QUEUE
from jobs.runtime.private_details import show_details
from jobs.services import visible_to

CANCEL_EVENTS = (TimelineEvent.CANCEL_REQUESTED, TimelineEvent.CANCELLED)
# The start of a worker's cancellation message. The worker does not know who cancelled the job.
CANCELLED_PREFIX = "Cancelled."


@dataclass(frozen=True)
class TimelineStep:
    """A timeline event.

    `elapsed` is the formatted time since the previous one, or "" if none passed. `restarted` is set if the
    job has had more than one attempt or worker, which then need to be distinguished.
    """

    line: TimelineLine
    elapsed: str
    restarted: bool


def timeline_steps(job_id: UUID) -> list[TimelineStep]:
    lines = list(TimelineLine.objects.filter(job_id=job_id))
    workers = {line.worker for line in lines if line.worker}
    restarted = len(workers) > 1 or any((line.attempt or 0) > 1 for line in lines)
    found = [TimelineStep(line, "", restarted) for line in lines[:1]]
    for before, line in pairwise(lines):
        seconds = (line.at - before.at).total_seconds()
        found.append(TimelineStep(line, formats.duration(seconds) if round(seconds, 1) else "", restarted))
    return found


def describe_cancellation(row: HistoryRow, steps: list[TimelineStep]) -> str:
    """Describe a job's cancellation, including who requested it if known. Return "" for other jobs."""
    if row.status != "cancelled":
        return ""
    message = row.error or CANCELLED_PREFIX
    if not message.startswith(CANCELLED_PREFIX):
        return message
    details = (step.line.detail for step in steps if step.line.event in CANCEL_EVENTS)
    requested = next((text for text in details if text and text != message), CANCELLED_PREFIX)
    return requested + message.removeprefix(CANCELLED_PREFIX)


def lacks_worker(job: QueuedJob | None) -> bool:
    """Return whether the job is queued and no live worker serves its queue."""
    return job is not None and job.status == "pending" and not live_workers(job.queue).exists()


class HistoryAdmin[Row: HistoryRow](LongListAdmin[Row]):
    """Base admin for the list and detail pages of backups, restores or migrations.

    A job has no history row until a worker starts it. Such jobs are read from the queue and shown above the
    list.
    """

    ordering = ["-created_at"]
    list_display_links = ["state", "about"]
    name_field = "database_name"

    # Columns

    @admin.display(description="status", ordering="status")
    def state(self, row: Row) -> SafeString:
        percent = job_progress(row).percent if row.status == "running" else ""
        badge = formats.outcome(row, f"running {percent}" if percent else None)
        return format_html("<span {}>{}</span>{}", formats.marks(row), badge, formats.warning_count(row))

    @admin.display(description="duration")
    def took(self, row: Row) -> SafeString | str:
        return formats.format_elapsed(row.started_at, row.completed_at)

    @admin.display(description="started", ordering="created_at")
    def started(self, row: Row) -> SafeString | str:
        return formats.dated(row.started_at)

    # List actions

    @admin.action(description="Re-run")
    def rerun(self, request: HttpRequest, chosen: QuerySet[Row]) -> None:
        by = current_user(request)
        apply_to_rows(request, chosen, lambda row: rerun_job(row.pk, by=by), "queued again", self.name_field)

    # Views

    def get_urls(self) -> list[URLPattern]:
        return [self.row_path("rerun", self.rerun_view), *super().get_urls()]

    def get_queryset(self, request: HttpRequest) -> QuerySet[Row]:
        return super().get_queryset(request).defer("log")

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        user = current_user(request)
        waiting = listing.unstarted_jobs([self.model.queue], None)
        waiting = visible_to(user, waiting).order_by("run_at", "created_at")
        # Live events cover only a user's own jobs, so a superuser's page must poll for the others.
        polls = user.is_superuser and User.objects.exclude(pk=user.pk).exists()
        shown = {"waiting": waiting[:10], "waiting_count": waiting.count(), "polls": polls}
        return super().changelist_view(request, shown | (extra_context or {}))

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> Any:
        queued = QueuedJob.objects.filter(queue=self.model.queue)
        if self.get_object(request, object_id) is None and visible_row(request, queued, object_id):
            # If a worker claims the job in the meantime, the queue page redirects back here.
            return redirect(reverse("admin:jobs_queuedjob_change", args=[object_id]) + "?follow=1")
        return super().change_view(request, object_id, form_url, extra_context)

    def detail_context(self, request: HttpRequest, row: Row) -> dict[str, Any]:
        show_details(row, current_user(request))
        job = QueuedJob.objects.filter(pk=row.pk).first()
        steps = timeline_steps(row.pk)
        unfinished = row.status in formats.UNFINISHED
        return {
            "title": f"{row.kind.title} of {self.about(row)}",
            "subtitle": "",
            "row": row,
            "job": job,
            "timeline": steps,
            "ending": describe_cancellation(row, steps),
            "lacks_worker": lacks_worker(job),
            "unfinished": unfinished,
            "polls": unfinished and row.user_id != current_user(request).pk,
            "can_cancel": job is not None and job.status in IN_QUEUE,
        }

    def about(self, row: Row) -> str:
        return str(getattr(row, self.name_field))

    def rerun_view(self, request: HttpRequest, row: Row) -> HttpResponseBase:
        return self.rerun_and_show(request, row)

    def rerun_and_show(self, request: HttpRequest, row: Row, *, confirmed: bool = False) -> HttpResponseBase:
        """Rerun a job and redirect to the new job's page, or back to this one with the error."""
        try:
            accept = request.POST.getlist("accept")
            job_id = rerun_job(row.pk, by=current_user(request), confirmed=confirmed, accept=accept)
        except USER_ERRORS as error:
            messages.error(request, with_labels(str(error)))
            return redirect(self.detail_url(row))
        return redirect(self.url_name("change"), job_id)
