"""Shared admin behavior for backups, restores and migrations: list, detail, cancel and rerun."""

# ruff: noqa: ARG002  Django fixes the signatures

from __future__ import annotations

from typing import Any, ClassVar, TypeVar
from uuid import UUID

from django.contrib import admin, messages
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin import formats, story
from jobs.admin.base import LongList, account
from jobs.admin.moving import moving
from jobs.admin.pages import REFUSALS, for_each, step
from jobs.admin.waiting import not_begun
from jobs.models import HistoryRow, QueuedJob
from jobs.models.queue import IN_QUEUE
from jobs.recording import kind_of
from jobs.rerunning import rerun_job
from jobs.services import cancel_job, visible_to

Row = TypeVar("Row", bound=HistoryRow)

UNFINISHED = ("pending", "running")


class HistoryAdmin(LongList[Row]):
    """Base admin for a job history.

    A job has no history row until a worker claims it. Such jobs are read from the queue and shown above the
    list.
    """

    ordering = ["-created_at"]
    names: ClassVar[str] = "database_name"  # The field that holds the name of the job's subject.

    # Columns

    @admin.display(description="status", ordering="status")
    def state(self, row: Row) -> SafeString:
        percent = moving(row).percent if row.status == "running" else ""
        badge = formats.outcome(row, f"running {percent}" if percent else None)
        return format_html("<span {}>{}</span>{}", formats.marks(row), badge, formats.warning_count(row))

    @admin.display(description="duration")
    def took(self, row: Row) -> SafeString | str:
        return formats.between(row.started_at, row.completed_at)

    @admin.display(description="started", ordering="created_at")
    def started(self, row: Row) -> SafeString | str:
        return formats.when(row.started_at)

    # List actions

    @admin.action(description="Cancel")
    def cancel(self, request: HttpRequest, chosen: QuerySet[Row]) -> None:
        by = account(request)
        for_each(request, chosen, lambda row: cancel_job(row.pk, by=by), "cancelled", names=self.names)

    @admin.action(description="Re-run")
    def rerun(self, request: HttpRequest, chosen: QuerySet[Row]) -> None:
        by = account(request)
        for_each(request, chosen, lambda row: rerun_job(row.pk, by=by), "queued again", names=self.names)

    # Views

    def get_urls(self) -> list[URLPattern]:
        return [
            step(self, "cancel", self.cancel_view),
            step(self, "rerun", self.rerun_view),
            *super().get_urls(),
        ]

    def get_queryset(self, request: HttpRequest) -> QuerySet[Row]:
        return super().get_queryset(request).defer("log")

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        waiting = not_begun(self._queued().filter(status__in=IN_QUEUE), self.model)
        waiting = visible_to(account(request), waiting).order_by("run_at", "created_at")
        shown = {"waiting": waiting[:10], "waiting_count": waiting.count(), "polls": sees_others(request)}
        return super().changelist_view(request, shown | (extra_context or {}))

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> Any:
        if self.get_object(request, object_id) is None and self._waits(request, object_id):
            # If a worker claims the job in the meantime, the queue page redirects back here.
            return redirect(reverse("admin:jobs_queuedjob_change", args=[object_id]) + "?follow=1")
        return super().change_view(request, object_id, form_url, extra_context)

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> Any:
        row = context["original"]
        context |= shared_context(request, row) | self.details(request, row)
        kind = kind_of(row).capitalize()
        context |= {"title": f"{kind} of {self.about(row)}", "subtitle": ""}
        return super().render_change_form(request, context, *args, **kwargs)

    def details(self, request: HttpRequest, row: Row) -> dict[str, Any]:
        """Return extra template context for the detail page of this kind of job."""
        return {}

    def about(self, row: Row) -> str:
        return str(getattr(row, self.names))

    def cancel_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        row = self.find(request, object_id)
        self.cancel(request, [row])  # type: ignore[arg-type]
        return redirect(self.page_of, row.pk)

    def rerun_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        row = self.find(request, object_id)
        try:
            rerun_job(row.pk, by=account(request))
        except REFUSALS as error:
            messages.error(request, str(error))
            return redirect(self.page_of, row.pk)
        kind = kind_of(row)
        messages.success(request, f"A {kind} of {self.about(row)} is queued with the same options.")
        return redirect(self.list_of)

    @property
    def list_of(self) -> str:
        return f"admin:jobs_{self.opts.model_name}_changelist"

    @property
    def page_of(self) -> str:
        return f"admin:jobs_{self.opts.model_name}_change"

    def _queued(self) -> QuerySet[QueuedJob]:
        return QueuedJob.objects.filter(queue=self.model.queue)

    def _waits(self, request: HttpRequest, object_id: str) -> bool:
        try:
            jobs = self._queued().filter(pk=UUID(object_id))
        except ValueError:
            return False
        return visible_to(account(request), jobs).exists()


def sees_others(request: HttpRequest) -> bool:
    """Return whether the user can see other users' jobs.

    Live events cover only a user's own jobs, so a superuser's pages must poll for the others.
    """
    user = account(request)
    return user.is_superuser and User.objects.exclude(pk=user.pk).exists()


def shared_context(request: HttpRequest, row: HistoryRow) -> dict[str, Any]:
    job = QueuedJob.objects.filter(pk=row.pk).first()
    told = story.steps(row.pk)
    unfinished = row.status in UNFINISHED
    return {
        "row": row,
        "job": job,
        "timeline": told,
        "ending": story.ending(row, told),
        "nobody_takes": story.nobody_takes(job),
        "unfinished": unfinished,
        "polls": unfinished and row.user_id != account(request).pk,
        "can_cancel": job is not None and job.status in IN_QUEUE,
    }
