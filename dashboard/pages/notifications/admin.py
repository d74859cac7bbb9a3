"""Admin for notification channels and their delivery history. Addresses and secrets are write-only."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from uuid import UUID

from django import forms
from django.contrib import admin, messages
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.db.models import QuerySet
from django.forms import ModelForm
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.common.base import EditableAdmin, TypedModelForm, current_user
from dashboard.pages.common.confirm import Confirmation
from dashboard.pages.common.secret_inputs import WriteOnlyInput
from dashboard.pages.common.setting_fields import setting_field, setting_text
from dashboard.pages.common.views import render_page
from dashboard.resources.channels import ChannelSettings
from jobs.errors import InvalidValue
from jobs.models import Database, NotificationTarget
from jobs.models.notification import Channel, EventKind, default_kinds
from jobs.notifications import channel_settings, destructive_outbox
from jobs.notifications.channel_senders import format_address
from jobs.notifications.channel_settings import AUDITED_FIELDS
from jobs.notifications.message import Message
from pgbr.util.http import RequestFailed
from schedules.auto_discovery import schedule_choices

FIELDSETS: list[Any] = [
    (None, {"fields": ["name", "channel", "address", "kinds", "enabled"]}),
    ("Advanced", {"fields": ["secret", "chosen"], "classes": ["collapse"]}),
]
VIEW_ONLY_FIELDSETS: list[Any] = [(None, {"fields": ["name", "channel", "enabled"]})]
MAX_RECENT = 30

DELETED_SUBJECTS = "Databases or schedules that no longer exist. Clear this to remove the limit."
KEEP_STORED_HELP = "A secret is stored. Leave blank to keep it."


class NotificationForm(TypedModelForm[NotificationTarget]):
    owner: User  # Set by the admin class.
    generated_secret = ""  # A generated webhook secret, which is displayed only once.

    channel = forms.ChoiceField(choices=Channel.choices, **setting_text(ChannelSettings, "type"))
    address = setting_field(ChannelSettings, "address", widget=WriteOnlyInput())
    secret = setting_field(ChannelSettings, "secret", widget=WriteOnlyInput())
    enabled = setting_field(ChannelSettings, "enabled")
    kinds = forms.MultipleChoiceField(
        label=setting_text(ChannelSettings, "events")["label"],
        choices=EventKind.choices,
        widget=forms.CheckboxSelectMultiple,
        error_messages={"required": "Select at least one event, or disable the channel."},
    )
    chosen = forms.MultipleChoiceField(
        label="Limit to",
        required=False,
        widget=forms.CheckboxSelectMultiple,
        help_text="Notify only about the selected databases and schedules. Default: all. "
        "Worker and storage problems are not filtered.",
    )

    class Meta:
        model = NotificationTarget
        fields = ["name", "channel", "enabled", "kinds", "chosen"]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._set_subject_choices()
        if self.instance._state.adding:
            self.initial["kinds"] = default_kinds(self.owner)
        if self.instance.sealed_address:
            known = format_address(self.instance)
            hidden = "" if self.instance.channel == Channel.EMAIL else "The full URL is hidden. "
            # The admin renders help texts as HTML, so the address must be escaped.
            self.fields["address"].help_text = format_html(
                "Currently {}. {}Leave blank to keep it.", known, hidden
            )
        if self.instance.sealed_secret:
            self.fields["secret"].help_text = KEEP_STORED_HELP

    def clean_name(self) -> str:
        try:
            return channel_settings.validate_name(self.cleaned_data["name"], self.owner, self.instance)
        except InvalidValue as error:
            raise ValidationError(str(error)) from error

    def clean_chosen(self) -> list[UUID]:
        return [UUID(one) for one in self.cleaned_data["chosen"]]

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        channel, address = values.get("channel"), str(values.get("address") or "").strip()
        if not channel:
            return values
        is_new = self.instance._state.adding or "channel" in self.changed_data
        secret = str(values.get("secret") or "").strip()
        self._check(lambda: channel_settings.validate_address(channel, address, is_new=is_new))
        self._check(lambda: channel_settings.validate_secret(channel, secret))
        return values | {"address": address, "secret": secret}

    def apply(self, target: NotificationTarget) -> list[str]:
        """Encrypt the form's address and secret onto the notification channel, without saving it.

        A webhook that has no secret gets a generated one. Return the names of the changed fields.
        """
        address, secret = self.cleaned_data["address"], self.cleaned_data["secret"]
        self.generated_secret = channel_settings.set_credentials(target, address, secret)
        return [*self.changed_data, *(["sealed_address"] if address else [])]

    def _set_subject_choices(self) -> None:
        """Offer the owner's databases and schedules as the subjects to notify about.

        Deleted ones drop out of the selection. If none is left, one stays, because an empty one means all.
        """
        databases = Database.objects.filter(user=self.owner).order_by("name").values_list("pk", "name")
        groups = (
            ("Databases", [(str(pk), name) for pk, name in databases]),
            ("Schedules", schedule_choices(self.owner)),
        )
        field = self.fields["chosen"]
        assert isinstance(field, forms.MultipleChoiceField)  # noqa: S101
        choices = [group for group in groups if group[1]]
        selected = [str(one) for one in self.instance.chosen]
        if selected and {value for _, group in choices for value, _ in group}.isdisjoint(selected):
            selected = selected[:1]
            choices.append(("Deleted", [(selected[0], DELETED_SUBJECTS)]))
        field.choices, self.initial["chosen"] = choices, selected

    def _check(self, validate: Callable[[], object]) -> None:
        try:
            validate()
        except InvalidValue as error:
            self.add_error("channel" if error.field == "type" else error.field, str(error))


@admin.register(NotificationTarget)
class NotificationTargetAdmin(EditableAdmin[NotificationTarget]):
    change_form_template = "notifications/change_form.html"
    form = NotificationForm
    page_title = "Notifications"
    list_display = ["name", "channel", "address", "state", "buttons"]
    actions = None

    def filter_visible(
        self, request: HttpRequest, rows: QuerySet[NotificationTarget]
    ) -> QuerySet[NotificationTarget]:
        return channel_settings.with_last_error(super().filter_visible(request, rows))

    def get_fieldsets(self, request: HttpRequest, obj: NotificationTarget | None = None) -> list[Any]:
        can_change = obj is None or self.has_change_permission(request, obj)
        return FIELDSETS if can_change else VIEW_ONLY_FIELDSETS

    def save_model(
        self, request: HttpRequest, obj: NotificationTarget, form: ModelForm[NotificationTarget], change: bool
    ) -> None:
        assert isinstance(form, NotificationForm)  # noqa: S101
        obj.user = form.owner
        channel_settings.save(obj, form.apply(obj), by=current_user(request))
        self.record_saved(request, obj, form, change, AUDITED_FIELDS)
        request.generated_secret = form.generated_secret  # type: ignore[attr-defined]

    def response_add(self, request: HttpRequest, obj: NotificationTarget, *args: Any, **kwargs: Any) -> Any:
        return self._secret_page(request, obj) or super().response_add(request, obj, *args, **kwargs)

    def response_change(self, request: HttpRequest, obj: NotificationTarget) -> Any:
        return self._secret_page(request, obj) or super().response_change(request, obj)

    def _secret_page(self, request: HttpRequest, obj: NotificationTarget) -> HttpResponseBase | None:
        """Return the page that shows a newly generated webhook secret once, or None if there is none."""
        secret = getattr(request, "generated_secret", "")
        if not secret:
            return None
        return render_page(self, request, "notifications/secret.html", obj.name, target=obj, secret=secret)

    def detail_context(self, request: HttpRequest, row: NotificationTarget) -> dict[str, Any]:
        newest = list(row.notifications.order_by("-created_at")[:MAX_RECENT])
        newest += destructive_outbox.newest_for(row.pk, MAX_RECENT)
        newest = sorted(newest, key=lambda one: one.at, reverse=True)[:MAX_RECENT]
        return {"sent": [(one, Message.from_json(one.facts).title) for one in newest]}

    # Columns

    @admin.display(description="destination")
    def address(self, target: NotificationTarget) -> str:
        return format_address(target)

    @admin.display(description="status")
    def state(self, target: NotificationTarget) -> SafeString:
        if not target.enabled:
            return formats.status("cancelled", "Disabled")
        if error := getattr(target, "trouble", None):
            return format_html("{} {}", formats.status("failed", "Failing"), error)
        if target.proven_at is None:
            return formats.status("pending", "Not tested")
        return formats.status("good", "OK")

    @admin.display(description="", empty_value="")
    def buttons(self, target: NotificationTarget) -> SafeString:
        url = reverse("admin:jobs_notificationtarget_test", args=[target.pk])
        return formats.row_buttons(formats.post_button("Send test message", url))

    # Views

    def get_urls(self) -> list[URLPattern]:
        return [self.row_path("test", self.test_view), *super().get_urls()]

    def test_view(self, request: HttpRequest, target: NotificationTarget) -> HttpResponseBase:
        try:
            channel_settings.send_test(target, by=current_user(request))
        except RequestFailed as error:
            messages.error(request, f"Could not send a test message to {target.name}: {error}")
        else:
            messages.success(request, f"A test message was sent to {target.name}. Check that it arrived.")
        return redirect(self.detail_url(target))

    def delete_view(self, request: HttpRequest, object_id: str, extra_context: Any = None) -> Any:
        target = self.get_or_404(request, object_id)

        plan = Confirmation(
            title=f"Delete the notification channel {target.name}",
            word="",
            lost=["The channel's settings, secret and notification history."],
        )
        return self.confirm_delete(request, target, plan, f"The channel {target.name} was deleted.")
