"""The form for when a schedule runs, and its preview as text and upcoming run times."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, time
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils import timezone

from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from schedules import cron
from schedules.cron.describe import describe_cron
from schedules.cron.user_input import read_timing, read_zone
from schedules.cron.zones import get_zone

PRESETS = {"hourly": "Hourly", "daily": "Daily", "weekly": "Weekly", "monthly": "Monthly", "custom": "Custom"}
WEEKDAYS = {"1": "Mon", "2": "Tue", "3": "Wed", "4": "Thu", "5": "Fri", "6": "Sat", "0": "Sun"}
PREVIEW_RUNS = 5
# Presets by whether the hour, the day of month and the day of week are specified.
PRESET_BY_SHAPE = {
    (False, False, False): "hourly",
    (True, False, False): "daily",
    (True, False, True): "weekly",
    (True, True, False): "monthly",
}

PRESET_FIELDS: Mapping[str, set[str]] = {
    "hourly": {"minute"},
    "daily": {"time"},
    "weekly": {"time", "weekdays"},
    "monthly": {"time", "day"},
    "custom": {"cron"},
}
ALL_PRESET_FIELDS = frozenset().union(*PRESET_FIELDS.values())


class TimingForm(forms.Form):
    """A form for a schedule's timing, given as a preset or a cron expression.

    `cleaned_data["expression"]` is the resulting cron expression, validated together with the time zone.
    """

    preset = forms.ChoiceField(
        label="Frequency", choices=list(PRESETS.items()), initial="daily", widget=forms.RadioSelect
    )
    minute = forms.IntegerField(label="Minute past the hour", min_value=0, max_value=59, initial=0)
    time = forms.TimeField(
        label="Time of day",
        initial="03:30",
        input_formats=["%H:%M"],
        widget=forms.TimeInput({"type": "time"}, format="%H:%M"),
        error_messages={"invalid": "Enter a time such as 03:30."},
    )
    weekdays = forms.MultipleChoiceField(
        label="Days of the week",
        choices=list(WEEKDAYS.items()),
        initial=["1"],
        widget=forms.CheckboxSelectMultiple,
    )
    day = forms.IntegerField(
        label="Day of the month",
        min_value=1,
        max_value=31,
        initial=1,
        help_text="Months without this day are skipped.",
    )
    cron = forms.CharField(
        label="Cron expression",
        max_length=200,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS | {"placeholder": "30 2 * * mon-fri"}),
        help_text="Five fields: minute, hour, day of month, month, day of week. You can also use @hourly, "
        "@daily, @weekly, @monthly or @yearly.",
    )
    timezone = forms.CharField(
        label="Time zone",
        max_length=100,
        initial="UTC",
        widget=forms.TextInput(NO_AUTOFILL_ATTRS | {"list": "zones"}),
        help_text="Run times follow daylight saving time in this zone.",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name in ALL_PRESET_FIELDS:
            self.fields[name].required = False

    def clean_timezone(self) -> str:
        return clean_zone(self.cleaned_data["timezone"])

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        needed = PRESET_FIELDS.get(values.get("preset", ""), set())
        for name in ALL_PRESET_FIELDS - needed:
            self.errors.pop(name, None)  # Fields of other presets are hidden, so their errors are ignored.
        for name in sorted(needed - self.errors.keys()):
            if values.get(name) in (None, "", []):
                self.add_error(name, "This field is required.")
        if not self.errors:
            self._check(values)
        return values

    def zone_or(self, default: str) -> str:
        """Return the entered time zone even if the form is invalid, or `default` if it is unknown."""
        try:
            return read_zone(str(self["timezone"].value()))
        except cron.CronError:
            return default

    def as_bound(self) -> TimingForm:
        """Return this form if it is bound, otherwise a copy bound to its initial values."""
        return self if self.is_bound else TimingForm({bound.name: bound.value() for bound in self})

    def preview(self) -> TimingPreview | None:
        """Return the entered timing's description and upcoming runs, or None if the form is invalid."""
        if not self.is_valid():
            return None
        expression, zone = self.cleaned_data["expression"], self.cleaned_data["timezone"]
        return TimingPreview(expression, zone, cron.upcoming(expression, zone, timezone.now(), PREVIEW_RUNS))

    def _check(self, values: dict[str, Any]) -> None:
        try:
            values["expression"], _ = read_timing(build_expression(values), values["timezone"])
        except cron.CronError as error:
            self.add_error("cron" if values["preset"] == "custom" else None, str(error))


def clean_zone(text: str) -> str:
    """Return the IANA name of a typed time zone, or raise `ValidationError`."""
    try:
        return read_zone(text)
    except cron.CronError as error:
        raise ValidationError(str(error).removeprefix("time zone: ")) from error


def build_expression(values: Mapping[str, Any]) -> str:
    """Build a cron expression from the cleaned data of a `TimingForm`."""
    if values["preset"] == "custom":
        return " ".join(str(values["cron"]).split())
    if values["preset"] == "hourly":
        return f"{values['minute']} * * * *"
    at = f"{values['time'].minute} {values['time'].hour}"
    if values["preset"] == "daily":
        return f"{at} * * *"
    if values["preset"] == "weekly":
        return f"{at} * * {','.join(sorted(values['weekdays']))}"
    return f"{at} {values['day']} * *"


def initial_from_expression(expression: str, zone: str) -> dict[str, Any]:
    """Return the `TimingForm` values for an expression, using a preset if one matches exactly."""
    try:
        values = _as_preset(expression)
        same = build_expression(values) == expression and set(values.get("weekdays", ())) <= WEEKDAYS.keys()
    except ValueError, KeyError:
        same = False
    return {"timezone": zone, **(values if same else {"preset": "custom", "cron": expression})}


def _as_preset(expression: str) -> dict[str, Any]:
    """Convert an expression to preset values. Raises ValueError or KeyError if no preset fits."""
    minute, hour, day, _, weekdays = expression.split(" ")
    has_hour, has_day, has_weekdays = hour != "*", day != "*", weekdays != "*"
    values: dict[str, Any] = {"preset": PRESET_BY_SHAPE[has_hour, has_day, has_weekdays]}
    if has_hour:
        values["time"] = time(int(hour), int(minute))
    else:
        values["minute"] = int(minute)
    if has_day:
        values["day"] = int(day)
    if has_weekdays:
        values["weekdays"] = weekdays.split(",")
    return values


@dataclass(frozen=True)
class TimingPreview:
    """A cron expression with its description, warnings and upcoming runs."""

    expression: str
    zone: str
    runs: list[datetime]

    @property
    def description(self) -> str:
        return describe_cron(self.expression)

    @property
    def warnings(self) -> list[str]:
        return cron.warnings(self.expression, self.zone)

    @property
    def rows(self) -> list[tuple[datetime, str, str]]:
        """Return each run with its formatted time in the schedule's time zone and in UTC."""
        return [(run, format_in_zone(run, self.zone), format_in_zone(run, "UTC")) for run in self.runs]


def format_in_zone(moment: datetime, zone: str) -> str:
    """Format a time as "Tue 2026-12-01 02:30 CET", falling back to UTC if the zone is unknown."""
    try:
        local = moment.astimezone(get_zone(zone))
    except cron.CronError, OverflowError:
        local = moment.astimezone(UTC)
    return f"{local:%a %Y-%m-%d %H:%M %Z}"
