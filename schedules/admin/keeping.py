"""The retention forms, and descriptions of retention policies."""

from __future__ import annotations

from dataclasses import fields
from decimal import Decimal
from typing import Any

from django import forms
from django.core.exceptions import ValidationError

from jobs.admin import formats
from jobs.admin.widgets import NO_HELP
from jobs.units import bytes_of
from schedules.models import Schedule
from schedules.plans import MOST_BYTES, MOST_KEPT
from schedules.retention import Policy

GIGABYTE = 10**9
LABELS = {
    "keep_last": ("The last", "So many backups, however old they are."),
    "keep_days": ("Days", "Every backup of so many days."),
    "keep_hourly": ("Hourly", "One of each hour that has one, for so many hours."),
    "keep_daily": ("Daily", "One a day, for so many days."),
    "keep_weekly": ("Weekly", "One a week, for so many weeks."),
    "keep_monthly": ("Monthly", "One a month, for so many months."),
    "keep_yearly": ("Yearly", "One a year, for so many years."),
}
WORDS = {
    "keep_last": "the last {}",
    "keep_days": "all of {} days",
    "keep_hourly": "{} hourly",
    "keep_daily": "{} daily",
    "keep_weekly": "{} weekly",
    "keep_monthly": "{} monthly",
    "keep_yearly": "{} yearly",
}


class KeepingForm(forms.Form):
    """The rules of a retention policy. Leaving all of them empty means no policy."""

    keep_size = forms.CharField(
        label="At most",
        required=False,
        max_length=40,
        widget=forms.TextInput(NO_HELP | {"placeholder": "50 GB"}),
        help_text="Of what the others keep, the oldest go until it fits. The newest and pinned ones stay.",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name, (label, help_text) in LABELS.items():
            self.fields[name] = forms.IntegerField(
                label=label, help_text=help_text, required=False, min_value=1, max_value=MOST_KEPT
            )
        self.order_fields([*LABELS, "keep_size"])

    def clean_keep_size(self) -> int | None:
        """Return the size limit in bytes. A number without a unit means GB."""
        text = str(self.cleaned_data["keep_size"]).strip()
        if not text:
            return None
        try:
            size = bytes_of(text, unit="GB")
        except ValueError as error:
            raise ValidationError(str(error)) from error
        if not 0 < size <= MOST_BYTES:
            raise ValidationError(f"More than nothing is needed, and at most {formats.size(MOST_BYTES)}.")
        return size

    def policy(self) -> Policy:
        """Return the policy. The form must be valid."""
        given = {name: self.cleaned_data[name] or None for name in LABELS}
        return Policy(**given, keep_bytes=self.cleaned_data["keep_size"])

    @property
    def rules(self) -> list[forms.BoundField]:
        return [self[name] for name in (*LABELS, "keep_size")]

    @property
    def has_rules(self) -> bool:
        """Return whether any rule has a value, valid or not."""
        return any(bound.value() not in (None, "") or bound.errors for bound in self.rules)


class ScheduleKeepingForm(KeepingForm):
    keep_failed = forms.IntegerField(
        label="Failed runs",
        required=False,
        min_value=0,
        max_value=MOST_KEPT,
        help_text="So many failed and cancelled runs stay in the history. Empty: all.",
    )


def initial_of(policy: Policy) -> dict[str, Any]:
    values = {name: getattr(policy, name) for name in LABELS}
    return values | {"keep_size": gigabytes(policy.keep_bytes) if policy.keep_bytes else None}


def gigabytes(count: int) -> str:
    """Format bytes as GB without rounding, so that resubmitting the form keeps the same value."""
    return f"{(Decimal(count) / GIGABYTE).normalize():f} GB"


def proving_in_words(schedule: Schedule) -> str:
    """Describe how often the schedule's backups are drilled and whether the newest tested is kept."""
    every, days = schedule.drill_every, schedule.drill_days
    said = ["of each backup" if every == 1 else f"of one in {every} backups"] if every else []
    said += [f"of one in {days} days"] if days else []
    often = " or ".join(said) or "by hand only"
    return f"{often}; the newest proven one stays" if schedule.keep_proven else often


def in_words(policy: Policy) -> str:
    """Describe a policy, such as "the last 3, 7 daily, at most 50.0 GB" or "everything"."""
    counts = [(each.name, getattr(policy, each.name)) for each in fields(policy)]
    said = [WORDS[name].format(count) for name, count in counts if count and name in WORDS]
    if policy.keep_bytes:
        said += [f"at most {formats.size(policy.keep_bytes)}"]
    return ", ".join(said) or "everything"
