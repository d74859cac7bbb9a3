"""The form for a server's point-in-time recovery settings."""

from __future__ import annotations

from itertools import filterfalse
from typing import Any

from django import forms
from django.conf import settings
from django.core.exceptions import ValidationError
from django.http import HttpRequest
from django.utils import timezone

from dashboard.pages.common.option_labels import RECOVERY_SETTINGS_LABEL
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.schedules.timing import clean_zone
from jobs.catalog.storages import is_disabled
from jobs.errors import ConfirmationRequired, InvalidValue
from jobs.models import Database, PitrServer, Storage
from jobs.models.pitr import DEFAULT_INCREMENTAL_CRON
from jobs.pitr.recovery.settings import validate_recovery_settings
from jobs.pitr.setup.options import (
    MAX_KEEP_DAYS,
    PitrSettings,
    allowed_storages,
    default_storage_for,
    format_recovery_settings,
    parse_recovery_settings,
)
from jobs.pitr.wal import upload_interval
from pgbr.util.text import format_limit, parse_bytes, pluralize


def _text_field(label: str, help_text: str, *, required: bool = True) -> forms.CharField:
    widget = forms.TextInput(NO_AUTOFILL_ATTRS)
    return forms.CharField(label=label, help_text=help_text, required=required, max_length=200, widget=widget)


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

    keep_days = forms.IntegerField(
        label="Retention in days",
        min_value=1,
        max_value=MAX_KEEP_DAYS,
        help_text="You can recover to any time in this period. Older base backups and WAL are deleted.",
    )
    storage = forms.ModelChoiceField(
        Storage.objects.none(),
        label="Storage",
        empty_label=None,
        help_text="Only instance-wide storages and those of pgbr superusers can be used.",
    )
    second_storage = forms.ModelChoiceField(
        Storage.objects.none(),
        label="Second storage",
        required=False,
        empty_label="None",
        help_text="Base backups and WAL are copied there, and can be recovered without the first storage.",
    )
    upload_seconds = forms.IntegerField(
        label="Upload interval in seconds",
        required=False,
        min_value=1,
        max_value=upload_interval.MAX_UPLOAD_SECONDS,
    )
    allow_unlimited_wal = forms.BooleanField(
        label="Allow unlimited WAL",
        required=False,
        help_text="Accept a server without max_slot_wal_keep_size. Its disk can fill up while pgbr is down.",
    )
    base_backup_cron = _text_field(
        "Base backup schedule", "A cron expression. More frequent base backups make recoveries faster."
    )
    incremental_cron = _text_field(
        "Incremental backup schedule",
        f"A cron expression, such as {DEFAULT_INCREMENTAL_CRON}. Incremental base backups store only changed "
        "pages, and need PostgreSQL 17.12, 18.7 or later with summarize_wal on. Leave blank for none.",
        required=False,
    )
    drill_cron = _text_field(
        "Drill schedule",
        "A cron expression. A drill tests a recovery in a temporary instance. Leave blank for none.",
        required=False,
    )
    timezone = _text_field("Time zone", "The time zone of the schedules, such as Europe/Berlin.")
    max_retained_bytes = _text_field(
        "Limit on retained WAL",
        "If the slot keeps more than this on the server, pgbr drops it, which ends the recovery window.",
    )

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
        self.fields["upload_seconds"].help_text = (
            "A longer interval costs fewer requests and can lose more commits. Currently, WAL is uploaded "
            f"{upload_interval.describe(self.current.upload_seconds)}."
        )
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
        return PitrSettings(**values)

    @property
    def deletes_now(self) -> bool:
        return bool(self.cleaned_data.get("delete_now")) or not settings.TRASH_DAYS
