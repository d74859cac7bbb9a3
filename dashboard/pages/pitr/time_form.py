"""The fields that the forms for a recovery and for a repair share."""

from __future__ import annotations

from datetime import datetime
from functools import cached_property
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.http import HttpRequest

from dashboard.pages.common import formats, secret_inputs
from dashboard.pages.common.option_labels import PRIVATE_KEY_LABEL, with_labels
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS, WriteOnlyTextarea
from dashboard.pages.restore.forms import DatabaseNameField, with_values
from dashboard.pages.schedules.timing import clean_zone
from jobs.errors import ServiceError
from jobs.models import CatalogNames, PitrServer, WalFile
from jobs.pitr.recovery.latest import resolve_time
from jobs.pitr.wal.wal_files import private_keys_for
from pgbr.crypto import age
from pgbr.crypto.fernet import CannotDecrypt
from schedules.cron.zones import get_zone


def optional_text_field(label: str, **attrs: str) -> forms.CharField:
    return forms.CharField(label=label, required=False, widget=forms.TextInput(NO_AUTOFILL_ATTRS | attrs))


def typed_time(at: datetime | None) -> str:
    """Return a time as the text of a field, in the viewer's time zone, or "" for None."""
    # The microseconds matter: a link can name the last one before a column was dropped.
    return formats.to_local_time(at).isoformat(sep=" ") if at else ""


class OptionalKeyForm(forms.Form):
    """A form with a private key, which the service asks for if the job needs one."""

    private_key = forms.CharField(
        label=PRIVATE_KEY_LABEL,
        required=False,
        widget=WriteOnlyTextarea({"rows": 2}),
        help_text="The data is encrypted with a key that pgbr does not store. The key is used only for this "
        "job, and is deleted when it ends.",
    )
    kept_key = forms.CharField(required=False, widget=forms.HiddenInput)

    def __init__(self, request: HttpRequest, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.request = request

    def clean_private_key(self) -> list[str]:
        """Return the private keys. They are kept in the session, and pages carry only a token for them."""
        typed = str(self.cleaned_data["private_key"])
        try:
            keys = age.parse_private_keys(typed or self._kept_key())
        except age.InvalidAgeKey as error:
            raise ValidationError(str(error)) from error
        if typed:
            self.data = with_values(self.data, {"kept_key": secret_inputs.store_secret(self.request, typed)})
        if keys:
            self["private_key"].help_text = "The key was entered. Leave this field blank to use it."
        return keys

    def _kept_key(self) -> str:
        return secret_inputs.load_secret(self.request, self.data.get("kept_key", ""))


class PointInTimeForm(OptionalKeyForm):
    """A form for a database of `server` at a typed time. `at` becomes a `Moment`."""

    at = forms.CharField(
        label="Time",
        max_length=100,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="Transactions that committed up to this time are included. "
        "Examples: “14:05” (the most recent one), “2026-01-31 14:05:30”, “10 minutes ago”, “latest”.",
    )
    timezone = forms.CharField(
        label="Time zone",
        max_length=100,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="It applies unless the time ends in UTC or an offset such as +01:00.",
    )
    source_database = DatabaseNameField(
        label="Source database",
        widget=forms.TextInput(NO_AUTOFILL_ATTRS | {"list": "source-databases"}),
        help_text="Its name in PostgreSQL at that time. It does not have to be added to pgbr.",
    )

    def __init__(self, request: HttpRequest, server: PitrServer | None, *args: Any, **kwargs: Any) -> None:
        super().__init__(request, *args, **kwargs)
        self.server = server

    def known_databases(self) -> list[str]:
        names = CatalogNames.objects.filter(server=self.server).values_list("database_name", flat=True)
        return sorted(set(names) - {"", "template0"})

    @cached_property
    def may_need_key(self) -> bool:
        return self.server is not None and has_wal_without_key(self.server)

    def clean_timezone(self) -> str:
        return clean_zone(self.cleaned_data["timezone"])

    def clean(self) -> dict[str, Any]:
        values = self.cleaned_data
        if self.server and values.get("at") and "timezone" in values:
            try:
                values["at"] = resolve_time(self.server, values["at"], get_zone(values["timezone"]))
            except ServiceError as error:
                self.add_error("at", with_labels(str(error)))
        return values


def has_wal_without_key(server: PitrServer) -> bool:
    """Return whether some of the server's WAL is encrypted only to keys that pgbr does not store."""
    try:
        stored = set(map(age.public_key, private_keys_for(server)))
    except CannotDecrypt:
        stored = set()
    files = WalFile.objects.filter(server=server, delete_after=None).exclude(recipients=[])
    return any(map(stored.isdisjoint, files.values_list("recipients", flat=True).distinct()))
