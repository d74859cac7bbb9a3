"""Admin for migrations: the wizard that starts one, and their history."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.http import HttpRequest

from jobs.access import Role
from jobs.admin.common import formats
from jobs.admin.common.base import SEARCH_SCOPE_HELP, has_role
from jobs.admin.common.bulk import BulkDeleteMixin
from jobs.admin.common.filters import DateFilter, ModeFilter
from jobs.admin.migrate import detail
from jobs.admin.migrate.wizard import MigrationWizard
from jobs.admin.restores.base_admin import TargetJobAdmin
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.models import MigrationJob


@admin.register(MigrationJob)
class MigrationAdmin(BulkDeleteMixin, TargetJobAdmin[MigrationJob]):
    part = "migrations"
    actions = ["cancel", "rerun", "delete_chosen"]
    list_display = ["state", "about", "how", "moved", "took", "started"]
    list_display_links = ["state", "about"]
    list_filter = ["status", ModeFilter, ("created_at", DateFilter)]
    search_fields = SEARCH_COLUMNS[EntryKind.MIGRATION]
    search_help_text = f"The beginning of an id; or, {SEARCH_SCOPE_HELP}, part of a name or of an error."
    names = "target_database_name"

    @admin.display(description="from and into", ordering="source_database_name")
    def about(self, row: MigrationJob) -> str:
        return detail.describe_endpoints(row)

    @admin.display(description="size", ordering="size")
    def moved(self, row: MigrationJob) -> str:
        return formats.size(row.size)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return has_role(request, Role.OPERATOR)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> Any:
        return MigrationWizard(self, request).dispatch()

    def detail_context(self, request: HttpRequest, row: MigrationJob) -> dict[str, Any]:
        return detail.migration_context(row)
