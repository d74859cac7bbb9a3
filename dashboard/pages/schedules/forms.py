"""The smaller schedule forms: name and database, skipping, drills, refresh, encryption and pings."""

from __future__ import annotations

from typing import Any, ClassVar

from django import forms
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.db.models import QuerySet

from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.common.setting_fields import UnencryptedBox, setting_field, setting_text
from dashboard.pages.restore.forms import DatabaseChoice, only_database_id
from dashboard.resources.schedules import PLAIN_COLUMNS, ScheduleSettings
from jobs.models import Database
from jobs.risks.table import RISKS
from jobs.services import ServiceError
from pgbr.crypto.age import InvalidAgeKey, parse_public_keys
from schedules.models import Schedule
from schedules.pings import SUCCESS_URL_HELP
from schedules.spec import (
    DATABASE_CHANGED_ERROR,
    MAX_NAME_CHARS,
    PING_URL_FIELDS,
    SETTINGS,
    validate_ping_url,
)


class NameForm(forms.Form):
    """A form for a schedule's name and database. `schedule` is None when adding."""

    name = forms.CharField(
        label="Name",
        max_length=MAX_NAME_CHARS,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="Must be unique among your schedules.",
    )
    database = DatabaseChoice(
        Database.objects.none(), label="Database", empty_label="Select a database", required=False
    )

    def __init__(
        self, by: User, databases: QuerySet[Database], schedule: Schedule | None, *args: Any, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.schedule = schedule
        if schedule is None and not self.is_bound:
            self.fields["name"].widget.attrs["autofocus"] = True
        field = self.fields["database"]
        assert isinstance(field, DatabaseChoice)  # noqa: S101
        field.queryset, field.viewer_id = databases.select_related("user").order_by("name"), by.pk
        if schedule is None and not self.initial.get("database"):
            self.initial["database"] = only_database_id(databases)

    def clean_name(self) -> str:
        name = str(self.cleaned_data["name"])
        if not name.isprintable():
            raise ValidationError("Only printable characters are allowed.")
        return name

    def clean_database(self) -> Database:
        given: Database | None = self.cleaned_data["database"]
        if self.schedule is not None:
            if given is not None and given.pk != self.schedule.database_id:
                raise ValidationError(DATABASE_CHANGED_ERROR)
            return self.schedule.database
        if given is None:
            raise ValidationError("Select the database to back up.")
        return given

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if (database := values.get("database")) and (name := values.get("name")):
            others = Schedule.objects.exclude(pk=self.schedule.pk) if self.schedule else Schedule.objects
            if others.filter(user_id=database.user_id, name=name).exists():
                self.add_error("name", f"A schedule named {name!r} already exists.")
        return values


class GroupForm(forms.Form):
    """A form that also has a field for each setting that `Plan` declares in `group`."""

    group: ClassVar[str]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for key, column in PLAIN_COLUMNS.items():
            if SETTINGS[column].group == self.group:
                self.fields[column] = setting_field(ScheduleSettings, key)

    def settings(self) -> dict[str, Any]:
        """Return the values of those settings. A blank number is None or, if that is not allowed, 0."""
        values = {name: value for name, value in self.cleaned_data.items() if name in SETTINGS}
        for name, value in values.items():
            if value is None and not SETTINGS[name].nullable:
                values[name] = 0
        return values


class RunOptionsForm(GroupForm):
    """A form for how a schedule handles missed, overlapping and failed runs.

    `enabled` appears only for a new schedule. Existing ones have a one-click toggle, which a form opened
    earlier must not undo.
    """

    group = "runs"
    enabled = setting_field(ScheduleSettings, "enabled")
    skip_overlap = setting_field(ScheduleSettings, "skip_overlap")

    def __init__(self, *args: Any, new: bool, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if not new:
            del self.fields["enabled"]


class DrillForm(GroupForm):
    """A form for how often a schedule's backups get a drill (an automatic restore test).

    If both intervals are set, whichever comes first applies.
    """

    group = "drills"


class RefreshForm(GroupForm):
    """A form for the database that each new backup replaces. The service validates it."""

    group = "refresh"
    refresh = DatabaseChoice(
        Database.objects.none(),
        empty_label="None",
        required=False,
        **setting_text(ScheduleSettings, "refresh"),
    )
    refresh_sql = setting_field(
        ScheduleSettings,
        "refresh_sql",
        strip=False,
        widget=forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 6, "class": "vLargeTextField"}),
    )
    accept = forms.MultipleChoiceField(
        label=SETTINGS["accept"].label,
        required=False,
        widget=forms.CheckboxSelectMultiple,
        help_text="A refresh goes ahead although it has these risks. Any other stops it.",
    )
    confirm_refresh = forms.CharField(
        label="Confirmation",
        required=False,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="When you select a database or remove the SQL, type the database's name.",
    )

    def __init__(self, by: User, databases: QuerySet[Database], *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name in ("accept", "confirm_refresh"):  # They come last.
            self.fields[name] = self.fields.pop(name)
        ticked = self["accept"].value() or ()
        offered = [risk for risk in RISKS.values() if risk.stops_refreshes or risk.name in ticked]
        self.fields["accept"].choices = [  # type: ignore[attr-defined]
            (risk.name, f"{risk.name}: {risk.meaning}") for risk in offered
        ]
        field = self.fields["refresh"]
        assert isinstance(field, DatabaseChoice)  # noqa: S101
        field.queryset, field.viewer_id = databases.select_related("user").order_by("name"), by.pk

    def clean_refresh_sql(self) -> str:
        return str(self.cleaned_data["refresh_sql"]).rstrip()  # Leading lines count in line numbers.


class EncryptionForm(forms.Form):
    seal_to = forms.CharField(
        required=False,
        widget=forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2, "class": "vLargeTextField"}),
        **setting_text(ScheduleSettings, "encrypt_to"),
    )
    accept_unencrypted = UnencryptedBox()

    def clean_seal_to(self) -> str:
        try:
            return "\n".join(parse_public_keys(self.cleaned_data["seal_to"]))
        except InvalidAgeKey as error:
            raise ValidationError(str(error)) from error


def _url_field(setting: str, **overrides: Any) -> forms.Field:
    line = forms.TextInput(NO_AUTOFILL_ATTRS | {"inputmode": "url", "placeholder": "https://…"})
    return setting_field(ScheduleSettings, setting, widget=line, **overrides)


class PingForm(forms.Form):
    """A form for a schedule's health check URLs, each validated so that errors appear at its field."""

    ping_success_url = _url_field("health_check_success", help_text=SUCCESS_URL_HELP)
    ping_start_url = _url_field("health_check_start")
    ping_failure_url = _url_field("health_check_failure")

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        for name in PING_URL_FIELDS:
            try:
                values[name] = validate_ping_url(values.get(name, ""), name)
            except ServiceError as error:
                self.add_error(name, str(error))
        return values
