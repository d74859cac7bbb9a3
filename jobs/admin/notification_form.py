"""The form for a notification channel. The address and the secret are write-only."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from uuid import UUID

from django import forms
from django.conf import settings
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.core.validators import validate_email
from django.utils.html import format_html
from django.utils.module_loading import import_string

from jobs import calling
from jobs.admin.widgets import WriteOnlyLine
from jobs.models import Database, NotificationTarget
from jobs.models.notification import Channel, EventKind, usual_kinds
from jobs.notifying.channels import shown_address, through_apprise, unavailable
from jobs.notifying.message import key_of, new_secret
from jobs.secrets import seal

if TYPE_CHECKING:
    TargetModelForm = forms.ModelForm[NotificationTarget]
else:
    TargetModelForm = forms.ModelForm

ADDRESS = (
    "An e-mail address; https://… of a webhook; or the URL of a service as Apprise has it, such as "
    "ntfys://ntfy.sh/topic. Kept encrypted."
)
SECRET = "Of a webhook. Empty: pgbr makes one and shows it once."  # noqa: S105
STORED = "One is stored. Leave this empty to keep it."


class NotificationForm(TargetModelForm):
    owner: User  # Set by the admin class.
    made_secret = ""  # A generated webhook secret, which is displayed only once.

    address = forms.CharField(required=False, max_length=2000, widget=WriteOnlyLine(), help_text=ADDRESS)
    secret = forms.CharField(required=False, max_length=200, widget=WriteOnlyLine(), help_text=SECRET)
    kinds = forms.MultipleChoiceField(
        label="Tell when",
        choices=EventKind.choices,
        initial=usual_kinds,
        widget=forms.CheckboxSelectMultiple,
        error_messages={"required": "Choose one at least, or switch the target off."},
    )
    chosen = forms.MultipleChoiceField(
        label="Only about",
        required=False,
        widget=forms.CheckboxSelectMultiple,
        help_text="Databases and schedules. None chosen: all. Workers and storages are told of either way.",
    )

    class Meta:
        model = NotificationTarget
        fields = ["name", "channel", "enabled", "kinds", "chosen"]
        help_texts = {"enabled": "Off: nothing is sent, and nothing is made up for later."}

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._offer()
        if self.instance.sealed_address:
            known = shown_address(self.instance)
            # The admin renders help texts as HTML, so the address must be escaped.
            self.fields["address"].help_text = format_html("It is {}. Leave this empty to keep it.", known)
        if self.instance.sealed_secret:
            self.fields["secret"].help_text = STORED

    def clean_name(self) -> str:
        name = str(self.cleaned_data["name"]).strip()
        if not name.isprintable():
            raise ValidationError("Only printable characters are allowed.")
        others = NotificationTarget.objects.filter(user=self.owner, name=name).exclude(pk=self.instance.pk)
        if others.exists():
            raise ValidationError(f"A target called {name!r} exists already.")
        return name

    def clean_chosen(self) -> list[UUID]:
        return [UUID(one) for one in self.cleaned_data["chosen"]]

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        channel, address = values.get("channel"), str(values.get("address") or "").strip()
        if not channel:
            return values
        is_new = self.instance._state.adding or "channel" in self.changed_data
        if (is_new or address) and (why := unavailable(channel)):
            self.add_error("channel", why)
        elif address:
            self._check("address", lambda: CHECKS[channel](address))
        elif is_new:
            self.add_error("address", "This is needed.")
        secret = str(values.get("secret") or "").strip()
        if channel == Channel.WEBHOOK and secret:
            self._check("secret", lambda: key_of(secret))
        return values | {"address": address, "secret": secret}

    def apply(self, target: NotificationTarget) -> list[str]:
        """Store the encrypted address and secret on the target, and return the changed field names."""
        changed = list(self.changed_data)
        if self.cleaned_data["address"]:
            target.sealed_address = seal(self.cleaned_data["address"])
            changed.append("sealed_address")
        secret = self.cleaned_data["secret"]
        if target.channel == Channel.WEBHOOK and not (secret or target.sealed_secret):
            secret = self.made_secret = new_secret()
        if secret:
            target.sealed_secret = seal(secret)
        return changed

    def _offer(self) -> None:
        """Offer the owner's databases and schedules as choices. Deleted ones drop out of the selection."""
        databases = Database.objects.filter(user=self.owner).order_by("name").values_list("pk", "name")
        groups = (
            ("Databases", [(str(pk), name) for pk, name in databases]),
            ("Schedules", import_string(settings.SCHEDULE_CHOICES)(self.owner)),
        )
        field = self.fields["chosen"]
        assert isinstance(field, forms.MultipleChoiceField)  # noqa: S101
        field.choices = [group for group in groups if group[1]]
        self.initial["chosen"] = [str(one) for one in self.instance.chosen]

    def _check(self, field: str, check: Callable[[], object]) -> None:
        try:
            check()
        except (ValueError, calling.CallFailed) as error:
            self.add_error(field, str(error))
        except ValidationError as error:
            self.add_error(field, error)


CHECKS: dict[str, Callable[[str], object]] = {
    Channel.EMAIL.value: validate_email,
    Channel.WEBHOOK.value: calling.split,
    Channel.APPRISE.value: lambda url: through_apprise(url, "", ""),
}
