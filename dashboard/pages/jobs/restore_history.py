"""Admin for the restore history."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from django.contrib import admin
from django.http import HttpRequest, HttpResponseBase

from dashboard.pages.common import formats
from dashboard.pages.common.base import current_user
from dashboard.pages.common.filters import DatabaseFilter, DateFilter, ModeFilter, StatusFilter
from dashboard.pages.common.local_times import localize_timestamps
from dashboard.pages.repair.detail import repair_context
from dashboard.pages.repair.undo_page import reverse_view
from dashboard.pages.restore import detail
from dashboard.pages.restore.base_admin import TargetJobAdmin
from dashboard.pages.restore.selected_tables import job_title
from dashboard.pages.row_history.views import history_context
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.kinds import PREVIEWS, REPAIRS, ROW_HISTORY
from jobs.models import RestoreJob
from jobs.runtime.summaries import subject_of
from jobs.switch_over.replacement import move_of


class Page(NamedTuple):
    template: str
    context: Callable[[HttpRequest, RestoreJob], dict[str, Any]]


# The kinds that have a dedicated page. The others use the restore page.
PAGES = {
    **dict.fromkeys((*REPAIRS, *PREVIEWS), Page("repair/job.html", repair_context)),
    ROW_HISTORY: Page("row_history/job.html", history_context),
}


@admin.register(RestoreJob)
class RestoreAdmin(TargetJobAdmin[RestoreJob]):
    change_form_template = "restore/change_form.html"
    change_list_template = "restore/change_list.html"
    selection_field = "restores"
    list_display = ["state", "about", "came_from", "how", "took", "started"]
    list_filter = [("status", StatusFilter), DatabaseFilter, ModeFilter, ("created_at", DateFilter)]
    search_fields = SEARCH_COLUMNS[EntryKind.RESTORE]

    @admin.display(description="target", ordering="database_name")
    def about(self, row: RestoreJob) -> str:
        name = subject_of(row).name if row.kind.writes or row.kind in PREVIEWS else row.database_name
        return name if row.kind.writes else job_title(row.kind, row.flags, name)

    @admin.display(description="source", ordering="source_name")
    def came_from(self, row: RestoreJob) -> str:
        return localize_timestamps(row.source_name) or formats.EMPTY_VALUE

    def detail_context(self, request: HttpRequest, row: RestoreJob) -> dict[str, Any]:
        about = self.about(row)
        title = job_title(row.kind, row.flags, about) if row.kind.writes else about
        page = PAGES.get(row.kind)
        own = page.context(request, row) if page else detail.restore_context(row)
        move = move_of(row, current_user(request))
        return super().detail_context(request, row) | own | {"title": title, "move": move}

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> Any:
        response = super().render_change_form(request, context, *args, **kwargs)
        if page := PAGES.get(context["original"].kind):
            response.template_name = page.template
        return response

    def undo_view(self, request: HttpRequest, row: RestoreJob) -> HttpResponseBase:
        if row.kind in REPAIRS:
            return reverse_view(self, request, row, "Undo")
        return super().undo_view(request, row)

    def redo_view(self, request: HttpRequest, row: RestoreJob) -> HttpResponseBase:
        if row.kind in REPAIRS:
            return reverse_view(self, request, row, "Redo")
        return super().redo_view(request, row)
