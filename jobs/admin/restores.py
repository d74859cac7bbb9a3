"""Admin for the restore history."""

# ruff: noqa: ARG002  Django fixes the signatures

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.http import HttpRequest

from jobs.admin import formats, restore_detail
from jobs.admin.base import AMONG
from jobs.admin.filters import DatabaseFilter, DateFilter, ModeFilter
from jobs.admin.restore_history import WritingAdmin, target_in_words
from jobs.admin.selecting import Forgetting
from jobs.feed.wanted import SOUGHT, Kind
from jobs.models import RestoreJob


@admin.register(RestoreJob)
class RestoreAdmin(Forgetting, WritingAdmin[RestoreJob]):
    part = "restores"
    actions = ["cancel", "rerun", "delete_chosen"]
    list_display = ["state", "about", "came_from", "how", "took", "started"]
    list_display_links = ["state", "about"]
    list_filter = ["status", DatabaseFilter, ModeFilter, ("created_at", DateFilter)]
    search_fields = SOUGHT[Kind.RESTORE]
    search_help_text = f"The beginning of an id; or, {AMONG}, part of a name or of an error."

    @admin.display(description="into", ordering="database_name")
    def about(self, row: RestoreJob) -> str:
        if row.is_drill:
            return f"drill of {row.database_name}"
        return target_in_words(row.database_name, row.target_name)

    @admin.display(description="from", ordering="source_name")
    def came_from(self, row: RestoreJob) -> str:
        return formats.local_times(row.source_name) or formats.NOTHING

    def details(self, request: HttpRequest, row: RestoreJob) -> dict[str, Any]:
        return restore_detail.context(row)
