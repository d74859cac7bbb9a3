"""Admin for the backup history: view, download, cancel, rerun, pin and delete backups."""

from __future__ import annotations

from functools import partial
from typing import Any
from uuid import UUID

from django.contrib import admin, messages
from django.db.models import Prefetch, QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, path, reverse
from django.utils import timezone
from django.utils.html import format_html
from django.utils.safestring import SafeString

from jobs.admin.backups import detail
from jobs.admin.backups.trash import (
    TrashFilter,
    confirm_delete_many,
    confirm_move_to_trash,
    confirm_permanent_delete,
)
from jobs.admin.common import formats
from jobs.admin.common.base import SEARCH_SCOPE_HELP, current_user
from jobs.admin.common.bulk_delete import confirmation_url, format_count, selected_rows
from jobs.admin.common.filters import DatabaseFilter, DateFilter, ScheduleFilter
from jobs.admin.common.job_admin import HistoryAdmin
from jobs.admin.common.summary import can_download
from jobs.admin.common.views import apply_to_rows, object_path, report_errors
from jobs.admin.restores.browse import browse_contents
from jobs.admin.restores.wizard import restore_view
from jobs.backup import anomalies
from jobs.catalog import trash, verify
from jobs.drill.enqueue import enqueue_drill
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.models import BackupCopy, BackupJob


@admin.register(BackupJob)
class BackupAdmin(HistoryAdmin[BackupJob]):
    list_display = ["state", "about", "scope", "stored", "took", "started", "proven", "place", "buttons"]
    list_filter = [
        "status",
        DatabaseFilter,
        ("created_at", DateFilter),
        "pinned",
        TrashFilter,
        ScheduleFilter,
    ]
    search_fields = SEARCH_COLUMNS[EntryKind.BACKUP]
    search_help_text = (
        f"The beginning of an id; or, {SEARCH_SCOPE_HELP}, part of a name, of an object's key or of an error."
    )
    actions = ["cancel", "rerun", "pin", "unpin", "take_back", "delete_with_artifact", "delete_for_good"]

    def get_queryset(self, request: HttpRequest) -> QuerySet[BackupJob]:
        copies = Prefetch("copies", BackupCopy.objects.select_related("storage").order_by("created_at"))
        return super().get_queryset(request).defer("log", "manifest").prefetch_related(copies)

    # Columns

    @admin.display(description="database", ordering="database_name")
    def about(self, row: BackupJob) -> str:
        return row.database_name

    @admin.display(description="scope")
    def scope(self, backup: BackupJob) -> SafeString | str:
        return formats.scope(backup.scope)

    @admin.display(description="size", ordering="size")
    def stored(self, backup: BackupJob) -> str:
        return formats.size(backup.size)

    @admin.display(description="proof")
    def proven(self, backup: BackupJob) -> SafeString | str:
        return detail.drill_result_badge(backup)

    @admin.display(description="storage")
    def place(self, backup: BackupJob) -> str:
        names = [copy.storage.name for copy in backup.copies.all() if copy.state == "good"]
        pinned = ["pinned"] if backup.pinned else []
        deletion_time = trash.deletion_time(backup)
        trashed = [f"in the trash until {timezone.localdate(deletion_time)}"] if deletion_time else []
        return ", ".join(names + pinned + trashed) or formats.EMPTY_VALUE

    @admin.display(description="", empty_value="")
    def buttons(self, backup: BackupJob) -> SafeString | str:
        if not can_download(backup):
            return ""
        return format_html(
            '<span class="row-buttons"><a class="button quiet" href="{}">Restore …</a>'
            '<a class="button quiet" href="{}">Download</a></span>',
            reverse("admin:jobs_backupjob_restore", args=[backup.pk]),
            reverse("download-backup", args=[backup.pk]),
        )

    # List actions

    @admin.action(description="Pin (retention keeps it)")
    def pin(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> None:
        by = current_user(request)
        apply_to_rows(
            request, chosen, lambda row: trash.set_pinned(row, True, by=by), "pinned", what="backup"
        )

    @admin.action(description="Unpin")
    def unpin(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> None:
        by = current_user(request)
        apply_to_rows(
            request, chosen, lambda row: trash.set_pinned(row, False, by=by), "unpinned", what="backup"
        )

    @admin.action(description="Take back from the trash (and pin)")
    def take_back(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> None:
        if request.POST.get("select_across") == "1":
            count = trash.undelete_many(chosen, by=current_user(request))
            messages.success(request, f"{format_count(count, 'backup') or 'No backup'} taken back.")
            return
        apply_to_rows(
            request, chosen, partial(trash.undelete, by=current_user(request)), "taken back", what="backup"
        )

    @admin.action(description="Delete …")
    def delete_with_artifact(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> HttpResponseBase:
        return redirect(confirmation_url(request, chosen, "admin:jobs_backupjob_delete_many"))

    @admin.action(description="Delete for good …")
    def delete_for_good(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> HttpResponseBase:
        return redirect(confirmation_url(request, chosen, "admin:jobs_backupjob_destroy_many"))

    # Views

    def get_urls(self) -> list[URLPattern]:
        many = self.admin_site.admin_view(self.delete_many_view)
        destroy = self.admin_site.admin_view(self.purge_many_view)
        return [
            path("delete/", many, name="jobs_backupjob_delete_many"),
            path("delete-for-good/", destroy, name="jobs_backupjob_destroy_many"),
            object_path(self, "pin", self.pin_view),
            object_path(self, "seen", self.acknowledge_view),
            object_path(self, "take-back", self.undelete_view),
            object_path(self, "delete-for-good", self.purge_view, post=False),
            object_path(self, "copy", self.copy_view),
            object_path(self, "verify", self.verify_view),
            object_path(self, "drill", self.drill_view),
            object_path(self, "restore", partial(restore_view, self), post=False),
            object_path(self, "contents", partial(browse_contents, self), post=False),
            *super().get_urls(),
        ]

    def detail_context(self, request: HttpRequest, row: BackupJob) -> dict[str, Any]:
        return detail.backup_context(row)

    def pin_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        """Pin the backup, or unpin it if the form has `pinned=no`."""
        backup = self.get_or_404(request, object_id)
        pinned = request.POST.get("pinned") != "no"
        with report_errors(request):
            trash.set_pinned(backup, pinned, by=current_user(request))
            messages.success(request, "Pinned: retention keeps it." if pinned else "Unpinned.")
        return redirect(self.detail_url_name, backup.pk)

    def acknowledge_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        """Acknowledge the backup's anomaly alert and redirect to the backup's page."""
        backup = self.get_or_404(request, object_id)
        with report_errors(request):
            anomalies.acknowledge_alarm(backup, by=current_user(request))
            messages.success(request, "Seen. Retention goes on as before.")
        return redirect(self.detail_url_name, backup.pk)

    def copy_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        """Retry copying the backup to a storage now, and redirect to the backup's page.

        The `copy` form field holds the id of the copy.
        """
        backup = self.get_or_404(request, object_id)
        detail.retry_copy(request, backup)
        return redirect(self.detail_url_name, backup.pk)

    def verify_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        backup = self.get_or_404(request, object_id)
        with report_errors(request):
            number = verify.request_verification(backup, by=current_user(request))
            what = "The copy is" if number == 1 else f"{number} copies are"
            messages.success(request, f"{what} read from beginning to end next, and compared.")
        return redirect(self.detail_url_name, backup.pk)

    def drill_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        backup = self.get_or_404(request, object_id)
        with report_errors(request):
            enqueue_drill(backup, by=current_user(request))
            messages.success(request, "A drill is queued. What it finds is shown here.")
        return redirect(self.detail_url_name, backup.pk)

    def undelete_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        backup = self.get_or_404(request, object_id)
        with report_errors(request):
            pinned = trash.undelete(backup, by=current_user(request))
            suffix = " and pinned, so that retention does not take it again" if pinned else ""
            messages.success(request, f"Taken back{suffix}.")
        return redirect(self.detail_url_name, backup.pk)

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        backup = self.get_or_404(request, object_id)
        return confirm_move_to_trash(
            self, request, backup, back=reverse(self.detail_url_name, args=[backup.pk])
        )

    def delete_many_view(self, request: HttpRequest) -> HttpResponseBase:
        return confirm_delete_many(self, request, selected_rows(self, request))

    def purge_view(self, request: HttpRequest, object_id: UUID) -> HttpResponseBase:
        backup = self.get_or_404(request, object_id)
        return confirm_permanent_delete(
            self, request, backup, back=reverse(self.detail_url_name, args=[backup.pk])
        )

    def purge_many_view(self, request: HttpRequest) -> HttpResponseBase:
        return confirm_delete_many(self, request, selected_rows(self, request), for_good=True)
