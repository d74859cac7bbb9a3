"""The retention forms, their presets, and descriptions of retention policies."""

from __future__ import annotations

import json
from typing import Any

from django import forms
from django.core.exceptions import ValidationError

from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.common.setting_fields import setting_field, setting_text
from dashboard.resources.schedules import ScheduleSettings
from pgbr.util.text import format_bytes, format_limit, parse_bytes
from schedules import nightly
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import MAX_BYTES

RULE_PHRASES = {
    "keep_last": "last {}",
    "keep_days": "the last {} days",
    "keep_hourly": "{} hourly",
    "keep_daily": "{} daily",
    "keep_weekly": "{} weekly",
    "keep_monthly": "{} monthly",
    "keep_yearly": "{} yearly",
}

DEFAULT_PRESET = "half-year"
CUSTOM = "custom"
PRESETS = {
    DEFAULT_PRESET: nightly.POLICY,
    "year": Policy(keep_days=1, keep_daily=7, keep_weekly=4, keep_monthly=12),
    "month": Policy(keep_last=3, keep_days=1, keep_daily=30),
    "week": Policy(keep_last=7),
    "all": Policy(),
}
PRESET_LABELS = {
    DEFAULT_PRESET: "7 daily, 4 weekly, 6 monthly",
    "year": "7 daily, 4 weekly, 12 monthly",
    "month": "Last 3 backups, 30 daily",
    "week": "Last 7 backups",
    "all": "Keep all backups",
    CUSTOM: "Custom",
}


class RetentionForm(forms.Form):
    """A form for the rules of a retention policy. Leaving all of them empty means no policy."""

    keep_size = forms.CharField(
        required=False,
        max_length=40,
        widget=forms.TextInput(NO_AUTOFILL_ATTRS | {"placeholder": "50 GB"}),
        **setting_text(ScheduleSettings, "keep.bytes"),
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name in RULE_PHRASES:
            self.fields[name] = setting_field(ScheduleSettings, name.replace("_", "."))
        self.order_fields([*RULE_PHRASES, "keep_size"])

    def clean_keep_size(self) -> int | None:
        """Return the size limit in bytes. A number without a unit means GB."""
        text = str(self.cleaned_data["keep_size"]).strip()
        if not text:
            return None
        try:
            size = parse_bytes(text, unit="GB")
        except ValueError as error:
            raise ValidationError(str(error)) from error
        if not 0 < size <= MAX_BYTES:
            raise ValidationError(f"Enter a size greater than 0 and at most {format_bytes(MAX_BYTES)}.")
        return size

    def policy(self) -> Policy:
        """Return the retention policy entered in the form, which must be valid."""
        given = {name: self.cleaned_data[name] or None for name in RULE_PHRASES}
        return Policy(**given, keep_bytes=self.cleaned_data["keep_size"])

    @property
    def rules(self) -> list[forms.BoundField]:
        return [self[name] for name in (*RULE_PHRASES, "keep_size")]

    @property
    def has_rules(self) -> bool:
        """Return whether any rule has a value, valid or not."""
        return any(bound.value() not in (None, "") or bound.errors for bound in self.rules)


class PresetSelect(forms.Select):
    def value_from_datadict(self, data: Any, files: Any, name: str) -> Any:
        """Read a request without a preset as Custom, so that its rules apply as they were submitted."""
        return super().value_from_datadict(data, files, name) or CUSTOM


class ScheduleRetentionForm(RetentionForm):
    """A form for a schedule's retention policy: a preset, or the individual rules if it is Custom."""

    keep_preset = forms.ChoiceField(
        label="Retention",
        choices=list(PRESET_LABELS.items()),
        initial=CUSTOM,
        widget=PresetSelect,
        help_text="Backups made by this schedule are deleted when they expire. The newest successful backup "
        "and pinned backups are always kept. Presets with daily backups also keep every backup from the "
        "last 24 hours.",
    )

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if values.get("keep_preset") in PRESETS:
            for bound in self.rules:
                self.errors.pop(bound.name, None)  # The rules are hidden, so their errors are ignored.
        return values

    def policy(self) -> Policy:
        preset = self.cleaned_data["keep_preset"]
        return super().policy() if preset == CUSTOM else PRESETS[preset]

    @property
    def presets_json(self) -> str:
        """Return each preset's rule values, which the page's script copies into the Custom fields."""
        return json.dumps({key: initial_from_policy(policy) for key, policy in PRESETS.items()})


def initial_from_policy(policy: Policy) -> dict[str, Any]:
    values = {name: getattr(policy, name) for name in RULE_PHRASES}
    return values | {"keep_size": format_limit(policy.keep_bytes) if policy.keep_bytes else None}


def describe_drills(schedule: Schedule) -> str:
    """Describe how often the schedule's backups are drilled and whether the newest that passed is kept."""
    every, days = schedule.drill_every, schedule.drill_days
    phrases: list[str] = []
    if every:
        phrases.append("every backup" if every == 1 else f"every {every} backups")
    if days:
        phrases.append("every day" if days == 1 else f"every {days} days")
    often = " or ".join(phrases) or "manual only"
    if schedule.keep_proven:
        return f"{often}; the last tested backup is kept"
    return often


def describe_policy(policy: Policy) -> str:
    """Describe a policy, such as "last 3, 7 daily, at most 50.0 GB" or "all backups"."""
    texts = RULE_PHRASES | ({"keep_days": "the last 24 hours"} if policy.keep_days == 1 else {})
    phrases = [text.format(count) for rule, text in texts.items() if (count := getattr(policy, rule))]
    if policy.keep_bytes:
        phrases += [f"at most {format_limit(policy.keep_bytes)}"]
    return ", ".join(phrases) or "all backups"


def initial_from_preset(preset: str) -> dict[str, Any]:
    """Return the retention form's values for a preset. An unknown preset keeps everything."""
    return initial_with_preset(PRESETS.get(preset, Policy()))


def initial_with_preset(policy: Policy) -> dict[str, Any]:
    """Return the retention form's values for a policy, with the preset that equals it or else Custom."""
    preset = next((key for key, known in PRESETS.items() if known == policy), CUSTOM)
    return initial_from_policy(policy) | {"keep_preset": preset}
