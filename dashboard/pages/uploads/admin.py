"""Admin for uploaded dumps: upload, browse, restore, keep and delete."""

from __future__ import annotations

from functools import partial
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.common.base import ReadOnlyAdmin, current_user, has_role, requested_row
from dashboard.pages.common.confirm import Confirmation, confirm_action
from dashboard.pages.common.filters import DateFilter
from dashboard.pages.common.views import apply_to_rows, filter_by_ids, ids_url, render_page
from dashboard.pages.restore.browse import browse_contents
from dashboard.pages.restore.wizard import restore_view
from dashboard.teams.context import switch_to_owner
from jobs.access.roles import Role
from jobs.catalog.uploads.store import delete_upload, is_in_use, keep_upload
from jobs.models import Database, Upload
from pgbr.util.text import uuid_or_none

LIST_URL_NAME = "admin:jobs_upload_changelist"

STATE_LABELS = {"writing": "uploading", "good": "complete"}
MAX_CONFIRMATION_LENGTH = 60  # The longest file name that the user is asked to type as confirmation.


@admin.register(Upload)
class UploadAdmin(ReadOnlyAdmin[Upload]):
    change_form_template = "uploads/change_form.html"
    change_list_template = "uploads/change_list.html"
    list_display = ["state_", "name", "content", "stored", "came", "kept", "buttons"]
    list_display_links = ["state_", "name"]
    list_filter = ["state", ("created_at", DateFilter)]
    search_fields = ["name", "sha256"]
    search_help_text = "Search by part of a file name or SHA-256 checksum."
    ordering = ["-created_at"]
    actions = ["keep", "delete_uploads"]

    class Media:
        css = {"all": ["pgbr/upload.css"]}

    def has_add_permission(self, request: HttpRequest) -> bool:
        return has_role(request, Role.OPERATOR)

    # Columns

    @admin.display(description="status", ordering="state")
    def state_(self, upload: Upload) -> SafeString:
        return formats.status(upload.state, STATE_LABELS.get(upload.state))

    @admin.display(description="contents")
    def content(self, upload: Upload) -> str:
        return describe_contents(upload) or formats.EMPTY_VALUE

    @admin.display(description="size", ordering="size")
    def stored(self, upload: Upload) -> str:
        return formats.size(upload.size)

    @admin.display(description="uploaded", ordering="created_at")
    def came(self, upload: Upload) -> SafeString | str:
        return formats.when(upload.created_at)

    @admin.display(description="expires", ordering="keep_until")
    def kept(self, upload: Upload) -> SafeString | str:
        if upload.state != "good":
            return formats.EMPTY_VALUE
        return formats.when(upload.keep_until) if upload.keep_until else "never"

    @admin.display(description="", empty_value="")
    def buttons(self, upload: Upload) -> SafeString | str:
        if upload.state != "good":
            return ""
        return formats.row_buttons(formats.link_button("Restore …", restore_url(upload.pk)))

    # List actions

    @admin.action(description="Keep until deleted")
    def keep(self, request: HttpRequest, chosen: QuerySet[Upload]) -> None:
        apply_to_rows(request, chosen, partial(keep_upload, by=current_user(request)), "kept", what="upload")

    @admin.action(description="Delete …")
    def delete_uploads(self, request: HttpRequest, chosen: QuerySet[Upload]) -> HttpResponseBase:
        return redirect(ids_url("admin:jobs_upload_delete_many", chosen))

    # Views

    def get_urls(self) -> list[URLPattern]:

        return [
            self.list_path("delete/", "delete_many", self.delete_many_view),
            self.action_path("keep", _keep),
            self.row_path("restore", partial(restore_view, self), post=False),
            self.row_path("contents", partial(browse_contents, self), post=False),
            *super().get_urls(),
        ]

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> Any:
        """Show the page for uploading a dump, which sends the file to /api/uploads.

        The upload's id is not known yet, so the page gets URLs with a placeholder id. `?database=<id>`
        selects the database to restore the file into, and with it the account that will own the upload.
        """
        database_id = uuid_or_none(request.GET.get("database", ""))
        if database_id and switch_to_owner(request, database_id):
            return redirect(request.get_full_path())
        placeholder, target = UUID(int=0), requested_row(request, "database", Database)
        return render_page(
            self, request, "uploads/add.html", "Upload a dump",
            api=reverse("uploads"),
            address=request.build_absolute_uri(reverse("uploads")),
            max_bytes=settings.UPLOAD_MAX_BYTES,
            placeholder_id=placeholder,
            detail=reverse(self.url_name("change"), args=[placeholder]),
            restore=restore_url(placeholder) + (f"?check=1&database={target.pk}" if target else ""),
            target=target,
        )  # fmt: skip

    def detail_context(self, request: HttpRequest, upload: Upload) -> dict[str, Any]:
        return {
            "upload": upload,
            "state": self.state_(upload),
            "words": describe_contents(upload),
            "complete": upload.state == "good",
            "restore": restore_url(upload.pk),
            "title": upload.name,
            "subtitle": "",
        }

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        upload = self.get_or_404(request, object_id)
        return self._delete(request, [upload], back=self.detail_url(upload))

    def delete_many_view(self, request: HttpRequest) -> HttpResponseBase:
        found = list(filter_by_ids(request, self.get_queryset(request)))
        return self._delete(request, found, back=reverse(LIST_URL_NAME))

    def _delete(self, request: HttpRequest, found: list[Upload], *, back: str) -> HttpResponseBase:
        def destroy() -> HttpResponseBase:
            delete = partial(delete_upload, by=current_user(request))
            apply_to_rows(request, found, delete, "deleted", what="upload")
            return redirect(LIST_URL_NAME)

        return confirm_action(self, request, _delete_confirmation(found), destroy, back=back)


def _keep(request: HttpRequest, upload: Upload) -> str:
    keep_upload(upload, by=current_user(request))
    return f"{upload.name} is kept until you delete it."


def describe_contents(upload: Upload) -> str:
    """Return the description of the upload's contents, or "" if it has not been inspected."""
    return str(upload.facts.get("in_words", "")) if isinstance(upload.facts, dict) else ""


def restore_url(upload_id: UUID) -> str:
    return reverse("admin:jobs_upload_restore", args=[upload_id])


def _delete_confirmation(found: list[Upload]) -> Confirmation:
    what = "1 upload" if len(found) == 1 else f"{len(found)} uploads"
    only = found[0].name if len(found) == 1 and len(found[0].name) <= MAX_CONFIRMATION_LENGTH else ""
    return Confirmation(
        title=f"Delete {only or what}",
        word=only or f"delete {what}",
        lost=[f"{upload.name}, {formats.size(upload.size)} in {upload.storage.name}." for upload in found],
        kept=["Restored databases and their restore jobs."],
        blocked=[
            f"A restore from {upload.name} is queued or running. Cancel it first."
            for upload in found
            if is_in_use(upload.pk)
        ],
    )
