"""The form for a server's point-in-time recovery settings."""

from __future__ import annotations

from functools import partial
from itertools import filterfalse
from typing import Any

from django import forms
from django.conf import settings
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils import timezone

from dashboard.pages.common.option_labels import RECOVERY_SETTINGS_LABEL
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.common.setting_fields import UnencryptedBox, setting_field, setting_text
from dashboard.pages.schedules.timing import clean_zone
from dashboard.resources.pitr import PitrServerSettings
from jobs.catalog.storages import is_disabled
from jobs.errors import ConfirmationRequired, InvalidValue
from jobs.models import Database, PitrServer, Storage
from jobs.pitr.recovery.settings import validate_recovery_settings
from jobs.pitr.setup.options import (
    PitrSettings,
    allowed_storages,
    default_storage_for,
    format_recovery_settings,
    parse_recovery_settings,
)
from jobs.pitr.wal import upload_interval
from pgbr.util.text import format_limit, parse_bytes, pluralize

_field = partial(setting_field, PitrServerSettings)


class RecoverySettingsForm(forms.Form):
    """A form for the only settings that a disabled server has."""

    recovery_settings = forms.CharField(
        label=RECOVERY_SETTINGS_LABEL,
        required=False,
        widget=forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 3}),
        help_text="PostgreSQL settings for recoveries and drills, one per line, such as "
        "shared_preload_libraries = 'my_extension'. The libraries must be installed on the workers.",
    )

    def __init__(self, request: HttpRequest, initial: dict[str, Any]) -> None:
        text = "\n".join(format_recovery_settings(initial["recovery_settings"]))
        data = request.POST if request.method == "POST" else None
        super().__init__(data, initial=initial | {"recovery_settings": text})

    def clean_recovery_settings(self) -> dict[str, str]:
        lines = self.cleaned_data["recovery_settings"].splitlines()
        try:
            values = parse_recovery_settings(filter(str.strip, lines))
            validate_recovery_settings(values)
        except InvalidValue as error:
            raise ValidationError(str(error)) from error
        return values


class SettingsForm(RecoverySettingsForm):
    """A form that starts with the server's settings, or with the defaults for a new one."""

    unconfirmed: ConfirmationRequired | None = None

    keep_days = _field("keep_days", required=True)
    storage = forms.ModelChoiceField(
        Storage.objects.none(), empty_label=None, **setting_text(PitrServerSettings, "storage")
    )
    second_storage = forms.ModelChoiceField(
        Storage.objects.none(),
        required=False,
        empty_label="None",
        **setting_text(PitrServerSettings, "second_storage"),
    )
    accept = UnencryptedBox()
    upload_seconds = _field("upload_seconds")
    allow_unlimited_wal = _field("allow_unlimited_wal")
    base_backup_cron = _field("base_backup_cron", required=True)
    incremental_cron = _field("incremental_cron")
    drill_cron = _field("drill_cron")
    timezone = _field("timezone", required=True)
    max_retained_bytes = _field("max_retained_wal", required=True)

    def __init__(self, request: HttpRequest, database: Database, server: PitrServer | None) -> None:
        if server is None or server.is_being_deleted:
            zone = timezone.get_current_timezone_name()
            selected = default_storage_for(database) or next(
                filterfalse(is_disabled, allowed_storages()), None
            )
            self.current = PitrSettings(storage=selected, timezone=zone)
        else:
            self.current = PitrSettings.of(server)
        initial = self.current.columns() | {
            "max_retained_bytes": format_limit(self.current.max_retained_bytes)
        }
        super().__init__(request, initial)
        storage = self.fields["storage"]
        for choice in (storage, self.fields["second_storage"]):
            assert isinstance(choice, forms.ModelChoiceField)  # noqa: S101
            choice.queryset = allowed_storages().order_by("name")
        interval = upload_interval.describe(self.current.upload_seconds)
        self.fields["upload_seconds"].help_text += f" Currently, WAL is uploaded {interval}."
        if server is not None and settings.TRASH_DAYS:
            self.fields["delete_now"] = forms.BooleanField(
                label="Delete now",
                required=False,
                help_text="Delete the data that a shorter retention or a removed second storage no longer "
                f"keeps now, instead of after {pluralize(settings.TRASH_DAYS, 'day')}.",
            )
        if server is not None and server.enabled and server.system_identifier:
            storage.disabled = True
            storage.help_text = "To use another storage, disable point-in-time recovery and enable it again."

    def clean_upload_seconds(self) -> int:
        return self.cleaned_data["upload_seconds"] or self.current.upload_seconds

    def clean_timezone(self) -> str:
        return clean_zone(self.cleaned_data["timezone"])

    def clean_max_retained_bytes(self) -> int:
        try:
            return parse_bytes(self.cleaned_data["max_retained_bytes"], unit="GB")
        except ValueError as error:
            raise ValidationError(str(error)) from error

    def settings(self) -> PitrSettings:
        """Return the entered settings, or the initial ones if the form was not submitted or is invalid."""
        if not self.is_valid():
            return self.current
        values = dict(self.cleaned_data)
        values.pop("delete_now", None)
        del values["accept"]
        return PitrSettings(**values)

    @property
    def deletes_now(self) -> bool:
        return bool(self.cleaned_data.get("delete_now")) or not settings.TRASH_DAYS
