"""Admin for storages. Users can view the instance's storages and edit their own."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.forms import ModelForm
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from jobs.admin.common import formats
from jobs.admin.common.base import EditableAdmin, current_user
from jobs.admin.common.confirm import Confirmation, confirm_action
from jobs.admin.common.views import report_errors, rows_to_test
from jobs.admin.storages.actions import (
    delete_keys_view,
    encryption_status,
    encryption_view,
    give_up_confirmation,
    stuck_deletions,
)
from jobs.admin.storages.detail import leftovers_by_storage, operation_results, public_key_line, sftp_location
from jobs.admin.storages.fields import ADVANCED_FIELDS, ALL_FIELDS, editable_fields
from jobs.admin.storages.forms import StorageForm
from jobs.audit import record_action
from jobs.catalog.deletion import abandon_deletions
from jobs.catalog.download import probe_storage
from jobs.catalog.storage_rules import (
    READ_ONLY,
    can_edit,
    count_schedules,
    delete_storage,
    deletion_blockers,
    visible_storages,
)
from jobs.catalog.sweep.report import parse_report
from jobs.catalog.sweep.task import last_sweep_time, request_sweep
from jobs.models import Database, Storage
from jobs.models.storage import Origin, StorageKind
from jobs.util.text import pluralize

VIEW_FIELDS: dict[str, list[str]] = {
    StorageKind.FOLDER: ["folder"],
    StorageKind.S3: ["endpoint", "region", "bucket", "prefix"],
    StorageKind.SFTP: ["where"],
    StorageKind.AZURE: ["where"],
}
OPTIONAL_VIEW_FIELDS = ("instance_credentials", "storage_class", "kms_key_id")  # Shown only if they are set.
RETEST_FIELDS = set(ALL_FIELDS) - {"name", "max_parts"}
ADDED_BY: dict[str, str] = {
    Origin.BUILT_IN: "pgbr (built-in)",
    Origin.ENVIRONMENT: "Environment variables",
    Origin.SAVED: "A user",
}


@admin.register(Storage)
class StorageAdmin(EditableAdmin[Storage]):
    form = StorageForm
    list_display = ["name", "storage_type", "where", "encryption", "added_by", "last_test", "buttons"]
    readonly_fields = ["added_by", "where"]
    actions = ["test"]

    def filter_visible(self, request: HttpRequest, rows: QuerySet[Storage]) -> QuerySet[Storage]:
        return visible_storages(current_user(request), rows)

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        """Show the list of storages. A superuser also sees the files that deleted accounts left behind."""
        remains = leftovers_by_storage(None) if current_user(request).is_superuser else []
        return super().changelist_view(request, {"remains": remains} | (extra_context or {}))

    def is_visible(self, request: HttpRequest, obj: Storage | None) -> bool:
        return obj is None or obj.user_id is None or super().is_visible(request, obj)

    def has_change_permission(self, request: HttpRequest, obj: Storage | None = None) -> bool:
        allowed = super().has_change_permission(request, obj)
        return allowed and (obj is None or can_edit(current_user(request), obj))

    def has_delete_permission(self, request: HttpRequest, obj: Storage | None = None) -> bool:
        return self.has_change_permission(request, obj)

    def get_fieldsets(self, request: HttpRequest, obj: Storage | None = None) -> list[Any]:
        """Return the sections of a storage's page. CSS hides the fields of the type that is not selected.

        A read-only page shows only the fields of the storage's type, and no credentials.
        """
        if obj is not None and not self.has_change_permission(request, obj):
            fields = ["name", "kind", "added_by", *VIEW_FIELDS[obj.kind]]
            fields += [name for name in OPTIONAL_VIEW_FIELDS if getattr(obj, name)]
            hidden = set() if current_user(request).is_superuser else {"folder", "endpoint", "kms_key_id"}
            return [(None, {"fields": [name for name in fields if name not in hidden]})]
        editable = editable_fields(current_user(request) if obj is None else obj.user, obj)
        main = (None, {"fields": [name for name in editable if name not in ADVANCED_FIELDS]})
        advanced = [name for name in editable if name in ADVANCED_FIELDS]
        if not advanced:
            return [main]
        return [main, ("Advanced", {"fields": advanced, "classes": ["collapse", "for-remote"]})]

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        form = super().get_form(request, obj, change, **kwargs)
        form.request = request  # The class is created for this request.
        return form

    def save_model(self, request: HttpRequest, obj: Storage, form: ModelForm[Storage], change: bool) -> None:
        assert isinstance(form, StorageForm)  # noqa: S101
        form.apply(obj)
        form.store(obj, by=current_user(request))
        if form.generates_key:
            notice = f"{obj.name} was saved. Add its public key to the server, then test the storage."
            self.test_after_save(request, lambda: messages.warning(request, notice))
        elif not change or RETEST_FIELDS & set(form.changed_data):
            self.test_after_save(
                request, lambda: self._test(request, self.get_or_404(request, obj.pk), saved=True)
            )

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> Any:
        if (storage := context["original"]) is not None:
            context["checks"] = operation_results(storage, readable=storage.can_manage)
            context["is_unused"] = storage.can_manage and _is_ready_but_unused(storage)
            context["public_key"] = public_key_line(storage) if storage.can_manage else ""
            context["stuck"] = stuck_deletions(storage) if storage.can_manage else None
            context["encryption"] = encryption_status(storage) if storage.can_manage else None
            context |= {"swept": parse_report(storage.swept), "swept_on": last_sweep_time(storage)}
        return super().render_change_form(request, context, *args, **kwargs)

    # Columns

    @admin.display(description="type", ordering="kind")
    def storage_type(self, storage: Storage) -> str:
        return storage.get_kind_display()

    @admin.display(description="encryption")
    def encryption(self, storage: Storage) -> str:
        return "Enabled" if storage.seal_to else "Disabled"

    @admin.display(description="added by", ordering="origin")
    def added_by(self, storage: Storage) -> str:
        return ADDED_BY[storage.origin]

    @admin.display(description="location")
    def where(self, storage: Storage) -> str:
        if storage.is_local:
            return storage.folder if getattr(storage, "can_manage", False) else "local directory"
        base = storage.bucket
        if storage.kind == StorageKind.SFTP:
            if not getattr(storage, "can_manage", False):
                return "SFTP server"
            base = sftp_location(storage.ssh, storage.folder)
        return f"{base}/{storage.prefix}" if storage.prefix else base

    @admin.display(description="last test", ordering="tested_at")
    def last_test(self, storage: Storage) -> SafeString:
        results = operation_results(storage, readable=getattr(storage, "can_manage", False))
        if not results:
            return SafeString("Not tested")
        badges = [
            (
                formats.status("completed", each.name)
                if each.works
                else formats.status("failed", f"{each.name} failed"),
            )
            for each in results
        ]
        problems = sorted({each.error for each in results if each.error})
        return format_html(
            '<span class="checks">{}</span> {}{}',
            format_html_join(" ", "{}", badges),
            formats.when(storage.tested_at),
            format_html_join("", '<br><span class="problem">{}</span>', ((text,) for text in problems)),
        )

    @admin.display(description="", empty_value="")
    def buttons(self, storage: Storage) -> SafeString | str:
        if not getattr(storage, "can_manage", False):
            return ""
        return format_html(
            '<span class="row-buttons">'
            '<button class="button quiet" type="submit" formaction="{}">Test storage</button></span>',
            reverse("admin:jobs_storage_test", args=[storage.pk]),
        )

    # Views

    @admin.action(description="Test storage")
    def test(self, request: HttpRequest, chosen: QuerySet[Storage]) -> None:
        for storage in rows_to_test(request, chosen):
            self._test(request, storage)

    def get_urls(self) -> list[URLPattern]:
        return [
            self.row_path("test", self.test_view),
            self.row_path("sweep", self.sweep_view),
            self.row_path("give_up", self.give_up_view, post=False),
            self.row_path("seal", partial(encryption_view, self), post=False),
            self.row_path("forget_keys", partial(delete_keys_view, self), post=False),
            *super().get_urls(),
        ]

    def test_view(self, request: HttpRequest, storage: Storage) -> HttpResponseBase:
        self._test(request, storage)
        return redirect("admin:jobs_storage_change", storage.pk)

    def sweep_view(self, request: HttpRequest, storage: Any) -> HttpResponseBase:
        if storage.can_manage:
            request_sweep(storage)
            record_action(current_user(request), "compare", storage)
            messages.success(request, f"{storage.name}: a scan is queued and will start within five minutes.")
        else:
            messages.error(
                request, f"{storage.name} is an instance-wide storage. Only a superuser can scan it."
            )
        return redirect("admin:jobs_storage_change", storage.pk)

    def give_up_view(self, request: HttpRequest, storage: Storage) -> HttpResponseBase:
        back = self.detail_url(storage)

        def forget() -> HttpResponseBase:
            with report_errors(request):
                found = abandon_deletions(storage, by=current_user(request))
                abandoned = pluralize(found.copies + found.uploads, "pending deletion")
                messages.success(request, f"{storage.name}: abandoned {abandoned}.")
            return redirect(back)

        return confirm_action(self, request, give_up_confirmation(storage), forget, back=back)

    def _test(self, request: HttpRequest, storage: Any, *, saved: bool = False) -> None:
        """Test a storage and report the outcome in one message. The page shows any error and its fix."""
        if not storage.can_manage:
            messages.error(
                request, f"{storage.name} is an instance-wide storage. Only a superuser can test it."
            )
            return
        storage.test_result = probe_storage(storage, by=current_user(request))
        failed = [each for each in operation_results(storage, readable=True) if not each.works]
        name = storage.name
        if not failed:
            subject = f"{name} was saved and" if saved else name
            messages.success(request, f"{subject} passed the storage test.")
        elif failed[0].is_blocking:
            subject = f"{name} was saved, but it" if saved else name
            messages.error(request, f"{subject} cannot be used until you fix the error below.")
        else:
            subject = f"{name} was saved and" if saved else name
            denied = " or ".join(each.name for each in failed)
            messages.warning(request, f"{subject} can store backups, but pgbr cannot {denied} files in it.")

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        storage = self.get_or_404(request, object_id)
        plan = _delete_confirmation(storage, allowed=self.has_delete_permission(request, storage))

        done = f"{storage.name} was removed from pgbr. Its files were not deleted."
        return self.confirm_delete(request, storage, plan, done, delete_storage)


def _is_ready_but_unused(storage: Storage) -> bool:
    """Return whether a storage that a user added can take backups, but no database or schedule selects it."""
    return (
        storage.origin == Origin.SAVED
        and not any(each.is_blocking for each in operation_results(storage, readable=False))
        and not Database.objects.filter(storage=storage).exists()
        and not count_schedules(storage)
    )


def _delete_confirmation(storage: Storage, *, allowed: bool) -> Confirmation:
    return Confirmation(
        title=f"Delete the storage {storage.name}",
        word=storage.name,
        lost=["The storage's settings, credentials and any stored private keys."],
        kept=["The bucket, container or directory and all files in it."],
        blocked=deletion_blockers(storage) if allowed else [READ_ONLY],
    )
