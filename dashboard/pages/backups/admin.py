"""Admin for the backup history: view, download, cancel, rerun, pin and delete backups."""

from __future__ import annotations

from functools import partial
from typing import Any
from uuid import UUID

from django.contrib import admin, messages
from django.contrib.admin.views.main import ChangeList
from django.db.models import Prefetch, QuerySet
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils import timezone
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.backups import detail
from dashboard.pages.backups.delete import TrashFilter, confirm_move_to_trash, confirm_permanent_delete
from dashboard.pages.common import formats
from dashboard.pages.common.backup_helpers import alert_mark, can_download, note_lost_files
from dashboard.pages.common.base import SEARCH_SCOPE_HELP, current_user, visible_row
from dashboard.pages.common.bulk_delete import (
    BACKUP_LIST_URL_NAME,
    confirm_bulk_delete,
    confirmation_url,
    format_count,
    selected_rows,
)
from dashboard.pages.common.filters import DatabaseFilter, DateFilter, ScheduleFilter
from dashboard.pages.common.job_admin import HistoryAdmin
from dashboard.pages.common.views import View, apply_to_rows, render_page
from dashboard.pages.restore.browse import browse_contents
from dashboard.pages.restore.wizard import restore_view
from jobs.backup import anomalies
from jobs.catalog import expired_runs, trash, verify
from jobs.catalog.copier.task import retry_copy_now
from jobs.catalog.open_alerts import OpenAlerts
from jobs.drill.enqueue import enqueue_drill
from jobs.history.bulk_delete import DeletionSelection
from jobs.history.feed.filters import SEARCH_COLUMNS, EntryKind
from jobs.models import BackupCopy, BackupJob
from pgbr.util.text import pluralize


@admin.register(BackupJob)
class BackupAdmin(HistoryAdmin[BackupJob]):
    change_form_template = "backups/change_form.html"
    change_list_template = "backups/change_list.html"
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
    search_help_text = f"Search by ID prefix, or by name, label, file path or error text {SEARCH_SCOPE_HELP}."
    actions = ["cancel", "rerun", "pin", "unpin", "take_back", "delete_with_artifact", "delete_for_good"]

    def get_queryset(self, request: HttpRequest) -> QuerySet[BackupJob]:
        copies = Prefetch("copies", BackupCopy.objects.select_related("storage").order_by("created_at"))
        return super().get_queryset(request).defer("manifest").prefetch_related(copies)

    def get_changelist_instance(self, request: HttpRequest) -> ChangeList:
        changelist, alerts = super().get_changelist_instance(request), OpenAlerts()
        for row in changelist.result_list:
            row.open_alert = alerts.of(row)
        note_lost_files(changelist.result_list)
        return changelist

    # Columns

    @admin.display(description="database", ordering="database_name")
    def about(self, row: BackupJob) -> str:
        if not row.label:
            return row.database_name
        return format_html('{} <span class="quiet-text cell-note">{}</span>', row.database_name, row.label)

    @admin.display(description="scope")
    def scope(self, backup: BackupJob) -> SafeString | str:
        alert = getattr(backup, "open_alert", None)
        return format_html("{}{}", formats.scope(backup.scope), alert_mark(alert))

    @admin.display(description="size", ordering="size")
    def stored(self, backup: BackupJob) -> str:
        return formats.size(backup.size)

    @admin.display(description="drill")
    def proven(self, backup: BackupJob) -> SafeString | str:
        return detail.drill_result_badge(backup)

    @admin.display(description="storage")
    def place(self, backup: BackupJob) -> SafeString | str:
        good = [copy.storage for copy in backup.copies.all() if copy.state == "good"]
        parts: list[str] = []
        for storage in good:
            parts.append(f"{storage.name} (lost)" if storage.lost_at else storage.name)
        if backup.pinned:
            parts.append("pinned")
        deletion_time = trash.deletion_time(backup)
        if deletion_time:
            parts.append(f"in the trash until {timezone.localdate(deletion_time)}")
        elif not backup.pinned and backup.expires_at:
            parts.append(f"expires {timezone.localdate(backup.expires_at)}")
        text = ", ".join(parts) or formats.EMPTY_VALUE
        if good and detail.has_encrypted_file(backup):
            return format_html('{} <span class="quiet-text cell-note">Encrypted</span>', text)
        return text

    @admin.display(description="", empty_value="")
    def buttons(self, backup: BackupJob) -> SafeString | str:
        if not can_download(backup):
            return ""
        restore = formats.link_button("Restore …", reverse("admin:jobs_backupjob_restore", args=[backup.pk]))
        download = formats.link_button("Download", reverse("download-backup", args=[backup.pk]))
        if detail.has_encrypted_file(backup):  # Its page has the command that decrypts the file.
            download = formats.link_button("Download …", self.detail_url(backup))
        return formats.row_buttons(*([] if backup.is_base_backup else [restore]), download)

    # List actions

    @admin.action(description="Pin (exempt from retention)")
    def pin(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> None:
        by = current_user(request)
        apply_to_rows(request, chosen, lambda b: trash.set_pinned(b, True, by=by), "pinned", what="backup")

    @admin.action(description="Unpin")
    def unpin(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> None:
        by = current_user(request)
        apply_to_rows(request, chosen, lambda b: trash.set_pinned(b, False, by=by), "unpinned", what="backup")

    @admin.action(description="Restore from trash (pins scheduled backups)")
    def take_back(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> None:
        if request.POST.get("select_across") == "1":
            count = trash.undelete_many(chosen, by=current_user(request))
            messages.success(request, f"{format_count(count, 'backup') or 'No backups'} restored from trash.")
            return
        undelete = partial(trash.undelete, by=current_user(request))
        apply_to_rows(request, chosen, undelete, "restored from trash", what="backup")

    @admin.action(description="Move to trash …")
    def delete_with_artifact(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> HttpResponseBase:
        return redirect(confirmation_url(request, chosen, "admin:jobs_backupjob_delete_many"))

    @admin.action(description="Delete permanently …")
    def delete_for_good(self, request: HttpRequest, chosen: QuerySet[BackupJob]) -> HttpResponseBase:
        return redirect(confirmation_url(request, chosen, "admin:jobs_backupjob_destroy_many"))

    # Views

    def get_urls(self) -> list[URLPattern]:
        return [
            self.list_path("delete/", "delete_many", self.delete_many_view),
            self.list_path(
                "delete-for-good/", "destroy_many", partial(self.delete_many_view, permanent=True)
            ),
            self.action_path("pin", _set_pinned),
            self.action_path("seen", _acknowledge_alarm),
            self.action_path("take-back", _undelete),
            self.action_path("copy", _retry_copy),
            self.action_path("verify", _request_verification),
            self.action_path("drill", _enqueue_drill),
            self.row_path("delete-for-good", partial(confirm_permanent_delete, self), post=False),
            self.row_path("restore", partial(restore_view, self), post=False),
            self.row_path("contents", partial(browse_contents, self), post=False),
            *super().get_urls(),
        ]

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: Any = None
    ) -> Any:
        if run := visible_row(request, expired_runs.records(), object_id):
            title = f"{run.kind.title} of {run.database_name}"
            encrypted = detail.has_encrypted_file(run)
            return render_page(self, request, "backups/expired.html", title, run=run, encrypted=encrypted)
        return super().change_view(request, object_id, form_url, extra_context)

    def with_row(self, view: View) -> View:
        """Answer the old links and buttons of an expired run with its page, which says what happened."""
        for_stored = super().with_row(view)

        def wrapped(request: HttpRequest, object_id: UUID) -> HttpResponseBase:
            if run := visible_row(request, expired_runs.records(), str(object_id)):
                messages.error(request, expired_runs.explain(run))
                return redirect(self.detail_url(run))
            return for_stored(request, object_id)

        return wrapped

    def detail_context(self, request: HttpRequest, row: BackupJob) -> dict[str, Any]:
        title = {"title": f"{row.kind.title} of {row.database_name}"}  # `about` may contain markup.
        return super().detail_context(request, row) | detail.backup_context(row) | title

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        return confirm_move_to_trash(self, request, self.get_or_404(request, object_id))

    def delete_many_view(self, request: HttpRequest, permanent: bool = False) -> HttpResponseBase:
        """Ask for confirmation, then move the selected backups to the trash.

        They are deleted permanently instead if `permanent` is set or all of them are already in the trash.
        """
        rows, back = selected_rows(self, request), reverse(BACKUP_LIST_URL_NAME)
        permanent = permanent or not rows.filter(trashed_at=None).exists()
        return confirm_bulk_delete(
            self, request, DeletionSelection(backups=rows), back=back, permanent=permanent
        )


# The buttons on a backup's page. Each function returns its success message.


def _set_pinned(request: HttpRequest, backup: BackupJob) -> str:
    """Pin the backup, or unpin it if the form has `pinned=no`."""
    pinned = request.POST.get("pinned") != "no"
    trash.set_pinned(backup, pinned, by=current_user(request))
    return "Pinned. Retention will not delete this backup." if pinned else "Unpinned."


def _acknowledge_alarm(request: HttpRequest, backup: BackupJob) -> str:
    anomalies.acknowledge_alarm(backup, by=current_user(request))
    return "Alert acknowledged. Retention applies as usual."


def _undelete(request: HttpRequest, backup: BackupJob) -> str:
    pinned = trash.undelete(backup, by=current_user(request))
    note = " The backup is now pinned, so that retention does not delete it again." if pinned else ""
    expiry = " It no longer expires." if backup.is_overdue else ""
    return f"Restored from trash.{note}{expiry}"


def _retry_copy(request: HttpRequest, backup: BackupJob) -> str:
    """Request an immediate retry of the backup copy whose id is in the `copy` form field."""
    copy = next((each for each in backup.copies.all() if str(each.pk) == request.POST.get("copy")), None)
    if copy is None:
        raise Http404("This backup has no such copy.")
    retry_copy_now(copy, by=current_user(request))
    return f"The copy to {copy.storage.name} will be retried shortly."


def _request_verification(request: HttpRequest, backup: BackupJob) -> str:
    number = verify.request_verification(backup, by=current_user(request))
    return f"Checksum verification was requested for {pluralize(number, 'copy', 'copies')}."


def _enqueue_drill(request: HttpRequest, backup: BackupJob) -> str:
    enqueue_drill(backup, by=current_user(request))
    return "A drill was requested. Its status is shown next to the title."
