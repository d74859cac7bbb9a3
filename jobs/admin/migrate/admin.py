"""Admin for migrations: the wizard that starts one, and their history."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.http import HttpRequest

from jobs.admin.common import formats
from jobs.admin.common.base import has_role
from jobs.admin.common.filters import DateFilter, ModeFilter
from jobs.admin.migrate import detail
from jobs.admin.migrate.wizard import MigrationWizard
from jobs.admin.restores.base_admin import TargetJobAdmin, describe_target
from jobs.audit import migration_name
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.models import MigrationJob
from jobs.roles import Role


@admin.register(MigrationJob)
class MigrationAdmin(TargetJobAdmin[MigrationJob]):
    part = "migrations"
    list_display = ["state", "about", "how", "moved", "took", "started"]
    list_filter = ["status", ModeFilter, ("created_at", DateFilter)]
    search_fields = SEARCH_COLUMNS[EntryKind.MIGRATION]
    names = "target_database_name"

    @admin.display(description="from and into", ordering="source_database_name")
    def about(self, row: MigrationJob) -> str:
        target = describe_target(row.target_database_name, row.target_name)
        return migration_name(row.source_database_name, target)

    @admin.display(description="size", ordering="size")
    def moved(self, row: MigrationJob) -> str:
        return formats.size(row.size)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return has_role(request, Role.OPERATOR)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> Any:
        return MigrationWizard(self, request).dispatch()

    def detail_context(self, request: HttpRequest, row: MigrationJob) -> dict[str, Any]:
        return super().detail_context(request, row) | detail.migration_context(row)
