"""Admin for migrations: their history, and a detail page with the options and command lines."""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from dashboard.pages.common import formats
from dashboard.pages.common.backup_helpers import display_toolset
from dashboard.pages.common.base import current_user, has_role
from dashboard.pages.common.filters import DateFilter, ModeFilter, StatusFilter
from dashboard.pages.common.option_labels import TRANSFER_METHODS, with_labels
from dashboard.pages.migrate.wizard import MigrationWizard
from dashboard.pages.restore.base_admin import TargetJobAdmin
from dashboard.pages.restore.detail import format_restore_command
from dashboard.pages.restore.source import describe_restored_scope
from jobs.access.roles import Role
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.migrate.transfer import PARALLEL, recorded_method
from jobs.models import MigrationJob
from jobs.runtime.summaries import subject_of
from jobs.switch_over.operations import may_enable_pitr, obstacle
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.scope import scope_of
from pgbr.postgres.restore.flags import RestoreFlags


def _describe_flags(kind: type[DumpFlags] | type[RestoreFlags], values: Any, dump: Any = None) -> str:
    try:
        flags = kind.from_dict(values or {})
    except InvalidFlags as error:
        return with_labels(f"Invalid options: {error}")
    return flags.describe() or describe_restored_scope(scope_of(dump))


def _dump_command(values: Any, staged: bool) -> str:
    """Return the pg_dump command line, or "" if the flags are invalid.

    It contains no secrets, because connection settings are passed in the environment.
    """
    try:
        flags = DumpFlags.from_dict(values or {})
        sent = replace(flags, format="directory" if staged else "custom", compress="" if staged else "none")
        return shlex.join(sent.argv(display_toolset(""), Path("dump") if staged else None))
    except InvalidFlags:
        return ""


def _restore_command(migration: MigrationJob, values: Any, staged: bool) -> str:
    try:
        flags = RestoreFlags.from_dict(values or {})
    except InvalidFlags:
        return ""
    if flags.jobs > 1 and not staged:  # The migration fell back to a single pipe.
        flags = replace(flags, jobs=1, single_transaction=False)
    return format_restore_command(migration, flags, "directory" if staged else "custom")


def _may_be_parallel(row: MigrationJob) -> bool:
    """Return whether a streamed migration ran in parallel, or has not recorded its method."""
    return row.status not in ("completed", "failed") or recorded_method(row).startswith(PARALLEL)


@admin.register(MigrationJob)
class MigrationAdmin(TargetJobAdmin[MigrationJob]):
    change_form_template = "migrate/change_form.html"
    change_list_template = "migrate/change_list.html"
    selection_field = "migrations"
    list_display = ["state", "about", "how", "moved", "took", "started"]
    list_filter = [("status", StatusFilter), ModeFilter, ("created_at", DateFilter)]
    search_fields = SEARCH_COLUMNS[EntryKind.MIGRATION]
    name_field = "target_database_name"

    @admin.display(description="source and target", ordering="source_database_name")
    def about(self, row: MigrationJob) -> str:
        return subject_of(row).full_name

    @admin.display(description="size", ordering="size")
    def moved(self, row: MigrationJob) -> str:
        return formats.size(row.size)

    def get_queryset(self, request: HttpRequest) -> QuerySet[MigrationJob]:
        return super().get_queryset(request).defer("baseline")

    def has_add_permission(self, request: HttpRequest) -> bool:
        return has_role(request, Role.OPERATOR)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> Any:
        return MigrationWizard(self, request).dispatch()

    def detail_context(self, request: HttpRequest, row: MigrationJob) -> dict[str, Any]:
        flags = row.flags if isinstance(row.flags, dict) else {}
        staged = flags.get("staged") is True
        two_commands = staged or not _may_be_parallel(row)
        switched = row.source_database if row.switched_at else None
        return super().detail_context(request, row) | {
            "migration": row,
            "can_switch": not obstacle(row),
            "offers_pitr": switched and may_enable_pitr(switched, current_user(request)),
            "way": TRANSFER_METHODS["staged" if staged else "stream"],
            "method": with_labels(recorded_method(row)),
            "dump_words": _describe_flags(DumpFlags, flags.get("dump")),
            "restore_words": _describe_flags(RestoreFlags, flags.get("restore"), flags.get("dump")),
            "dump_command": _dump_command(flags.get("dump"), staged) if two_commands else "",
            "restore_command": _restore_command(row, flags.get("restore"), staged) if two_commands else "",
        }
