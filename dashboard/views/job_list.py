"""The Jobs page, which lists all types of job together, and the page on which a restore is started."""

from __future__ import annotations

from typing import Any

from django import forms
from django.contrib import admin
from django.core.paginator import Paginator
from django.db.models import OuterRef, Subquery
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.template.response import TemplateResponse
from django.views.decorators.http import require_safe

from jobs.admin.activity.admin import STATUS_CHOICES
from jobs.admin.activity.paging import PER_PAGE, filter_query, page_context
from jobs.admin.common.base import current_user
from jobs.admin.common.filters import database_names
from jobs.admin.common.summary import good_backups
from jobs.history.feed import EntryKind, FeedFilter
from jobs.models import BackupJob, Database
from jobs.models.history import DRILL
from jobs.roles import visible_to

TYPE_CHOICES = [
    ("", "All types"), ("backup", "Backups"), ("restore", "Restores"), ("migration", "Migrations"),
    (DRILL, "Drills"),
]  # fmt: skip
ALL_JOBS = FeedFilter(jobs_only=True)


class JobFilterForm(forms.Form):
    """Filters for the Jobs page. Every field is optional, and invalid values are ignored."""

    type = forms.ChoiceField(label="Type", choices=TYPE_CHOICES, required=False)
    status = forms.ChoiceField(label="Status", choices=STATUS_CHOICES, required=False)
    # Any name is accepted, because jobs outlive their database and only recent names are offered.
    database = forms.CharField(label="Database", required=False, max_length=100)

    def __init__(self, data: Any, *, names: list[str]) -> None:
        super().__init__(data)
        self.is_valid()
        offered = dict.fromkeys([*names, self.cleaned_data.get("database", "")])
        choices = [("", "All databases"), *((name, name) for name in offered if name)]
        self.fields["database"].widget = forms.Select(choices=choices)

    def to_filters(self) -> FeedFilter:
        job_type = self.cleaned_data.get("type", "")
        kind = "restore" if job_type == DRILL else job_type  # A drill is stored as a restore.
        return FeedFilter(
            jobs_only=True,
            kind=EntryKind(kind) if kind else None,
            drills=job_type == DRILL if kind == "restore" else None,
            status=self.cleaned_data.get("status", ""),
            database=self.cleaned_data.get("database", ""),
        )


@require_safe
def job_list(request: HttpRequest) -> HttpResponseBase:
    """List the backups, restores, migrations and drills that the user may see, newest first."""
    user = current_user(request)
    form = JobFilterForm(request.GET, names=database_names(user, visible_to(user, BackupJob.objects.all())))
    filters = form.to_filters()
    page = page_context(request, filters)
    if page is None:
        return redirect(request.path + filter_query(request))
    context = {"title": "Jobs", "form": form, "filtered": filters != ALL_JOBS, **page}
    return TemplateResponse(request, "admin/jobs/all.html", admin.site.each_context(request) | context)


@require_safe
def start_restore(request: HttpRequest) -> HttpResponseBase:
    """Ask for the source of a restore: a database's latest backup, an older backup or an uploaded dump."""
    backups = good_backups(BackupJob.objects.filter(database=OuterRef("pk"))).order_by("-created_at")
    databases = visible_to(current_user(request), Database.objects.select_related("user")).annotate(
        last_backup_at=Subquery(backups.values("completed_at")[:1])
    )
    page = Paginator(databases.order_by("name", "pk"), PER_PAGE).get_page(request.GET.get("p"))
    context = admin.site.each_context(request) | {"title": "Start a restore", "databases": page}
    return TemplateResponse(request, "admin/jobs/start_restore.html", context)
