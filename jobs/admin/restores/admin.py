"""Admin for the restore history."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.http import HttpRequest

from jobs.admin.common import formats
from jobs.admin.common.filters import DatabaseFilter, DateFilter, ModeFilter
from jobs.admin.restores import detail
from jobs.admin.restores.base_admin import TargetJobAdmin, describe_target
from jobs.admin.restores.selection import restore_title
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.models import RestoreJob


@admin.register(RestoreJob)
class RestoreAdmin(TargetJobAdmin[RestoreJob]):
    selection_field = "restores"
    list_display = ["state", "about", "came_from", "how", "took", "started"]
    list_filter = ["status", DatabaseFilter, ModeFilter, ("created_at", DateFilter)]
    search_fields = SEARCH_COLUMNS[EntryKind.RESTORE]

    @admin.display(description="target", ordering="database_name")
    def about(self, row: RestoreJob) -> str:
        if row.is_drill:
            return f"{'Recovery drill' if row.recovery else 'Drill'} of {row.database_name}"
        return describe_target(row.database_name, row.target_name)

    @admin.display(description="source", ordering="source_name")
    def came_from(self, row: RestoreJob) -> str:
        return formats.localize_timestamps(row.source_name) or formats.EMPTY_VALUE

    def detail_context(self, request: HttpRequest, row: RestoreJob) -> dict[str, Any]:
        about = self.about(row)
        title = about if row.is_drill else restore_title(row.flags, about, is_recovery=bool(row.recovery))
        return super().detail_context(request, row) | detail.restore_context(row) | {"title": title}
