"""The smaller schedule forms: name and database, skipping, drills, refresh, encryption and pings."""

from __future__ import annotations

from typing import Any

from django import forms
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.db.models import QuerySet

from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.restore.forms import DatabaseChoice, only_database_id
from jobs.models import Database
from jobs.services import ServiceError
from pgbr.crypto.age import InvalidAgeKey, parse_public_keys
from schedules.models import Schedule
from schedules.pings import SUCCESS_URL_HELP
from schedules.spec import (
    DATABASE_CHANGED_ERROR,
    MAX_COUNT,
    MAX_NAME_CHARS,
    MAX_RERUNS,
    MAX_URL_CHARS,
    PING_URL_FIELDS,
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


class RunOptionsForm(forms.Form):
    """A form for how a schedule handles missed, overlapping and failed runs.

    `enabled` appears only for a new schedule. Existing ones have a one-click toggle, which a form opened
    earlier must not undo.
    """

    skip_missed = forms.BooleanField(
        label="Skip missed runs",
        required=False,
        help_text="After worker downtime, wait for the next scheduled time. By default, one catch-up run "
        "starts and is marked as late.",
    )
    skip_overlap = forms.BooleanField(
        label="Skip overlapping runs",
        required=False,
        help_text="Skip a run if the previous one is still queued or running.",
    )
    enabled = forms.BooleanField(
        label="Enabled",
        required=False,
        initial=True,
        help_text="A disabled schedule runs only when started manually.",
    )
    rerun_failed = forms.IntegerField(
        label="Re-runs after a transient failure",
        required=False,
        min_value=0,
        max_value=MAX_RERUNS,
        help_text=f"Run a backup again up to this many times (at most {MAX_RERUNS}) after a lost connection, "
        "a recovery conflict, a storage outage or giving way. Each re-run transfers everything again. Leave "
        "blank for none.",
    )
    give_way = forms.BooleanField(
        label="Give way to the application",
        required=False,
        help_text="A statement such as ALTER TABLE waits for a running backup, and other sessions queue "
        "behind it. After 30 seconds of that, stop the backup and re-run it. This needs re-runs, and the "
        "last one never gives way.",
    )

    def __init__(self, *args: Any, new: bool, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if not new:
            del self.fields["enabled"]


class DrillForm(forms.Form):
    """A form for how often a schedule's backups get a drill (an automatic restore test).

    If both intervals are set, whichever comes first applies.
    """

    drill_every = forms.IntegerField(
        label="Run a drill every N backups",
        required=False,
        min_value=1,
        max_value=MAX_COUNT,
        help_text="Enter 1 to test every backup.",
    )
    drill_days = forms.IntegerField(
        label="Run a drill every N days",
        required=False,
        min_value=1,
        max_value=MAX_COUNT,
        help_text="Enter 7 for a weekly drill.",
    )
    keep_proven = forms.BooleanField(
        label="Keep the last tested backup",
        required=False,
        help_text="The newest backup that passed a drill is kept, regardless of the retention policy.",
    )


class RefreshForm(forms.Form):
    """A form for the database that each new backup replaces. The service validates it."""

    refresh = DatabaseChoice(
        Database.objects.none(),
        label="Database to refresh",
        empty_label="None",
        required=False,
        help_text="It keeps its own owner, settings and access. One previous copy is kept for Undo.",
    )
    refresh_sql = forms.CharField(
        label="Refresh SQL",
        required=False,
        strip=False,
        widget=forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 6, "class": "vLargeTextField"}),
        help_text="Runs before the swap, for example to scrub personal data. If it fails, the database stays "
        "as it was. pgbr's role can read the unscrubbed rows, so the application needs another role.",
    )
    refresh_strict = forms.BooleanField(
        label="Fail on new tables and columns",
        required=False,
        help_text="Otherwise, those that are newer than the SQL cause a warning. Changing it accepts them.",
    )
    confirm_refresh = forms.CharField(
        label="Confirmation",
        required=False,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS),
        help_text="When you select a database or remove the SQL, type the database's name.",
    )

    def __init__(self, by: User, databases: QuerySet[Database], *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        field = self.fields["refresh"]
        assert isinstance(field, DatabaseChoice)  # noqa: S101
        field.queryset, field.viewer_id = databases.select_related("user").order_by("name"), by.pk

    def clean_refresh_sql(self) -> str:
        return str(self.cleaned_data["refresh_sql"]).rstrip()  # Leading lines count in line numbers.


class EncryptionForm(forms.Form):
    seal_to = forms.CharField(
        label="Encryption recipients",
        required=False,
        widget=forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2, "class": "vLargeTextField"}),
        help_text="Optional. To encrypt every new backup in a storage, enable encryption on the storage's "
        "page instead. Public age keys (age1…) entered here, one per line, are used in addition to the "
        "storages' keys. Any matching private key can decrypt the backups. If all are lost, the backups "
        "cannot be recovered.",
    )

    def clean_seal_to(self) -> str:
        try:
            return "\n".join(parse_public_keys(self.cleaned_data["seal_to"]))
        except InvalidAgeKey as error:
            raise ValidationError(str(error)) from error


def _url_field(label: str, help_text: str) -> forms.CharField:
    line = forms.TextInput(NO_AUTOFILL_ATTRS | {"inputmode": "url", "placeholder": "https://…"})
    return forms.CharField(
        label=label, required=False, max_length=MAX_URL_CHARS, widget=line, help_text=help_text
    )


class PingForm(forms.Form):
    """A form for a schedule's health check URLs, each validated so that errors appear at its field."""

    ping_success_url = _url_field("Success URL", SUCCESS_URL_HELP)
    ping_start_url = _url_field("Start URL", "Called when a backup starts.")
    ping_failure_url = _url_field(
        "Failure URL", "Called when a backup fails, is cancelled or is interrupted by a worker failure."
    )

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        for name in PING_URL_FIELDS:
            try:
                values[name] = validate_ping_url(values.get(name, ""), name)
            except ServiceError as error:
                self.add_error(name, str(error))
        return values
