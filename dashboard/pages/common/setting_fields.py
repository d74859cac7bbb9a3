"""Form fields for the settings that `dashboard.resources` declares."""

from __future__ import annotations

from typing import Any

from django import forms

from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.resources.base import Settings, declaration
from jobs.risks.table import UNENCRYPTED


def setting_text(model: type[Settings], name: str) -> dict[str, Any]:
    """Return the label and the help of a setting, as arguments of a form field."""
    declared = declaration(model, name)
    return {"label": declared["title"], "help_text": declared["description"]}


def setting_field(model: type[Settings], name: str, **overrides: Any) -> forms.Field:
    """Return an optional field with the default, limits, label and help of a switch, number or text."""
    declared = declaration(model, name)
    shared: dict[str, Any] = setting_text(model, name) | {
        "required": False,
        "initial": declared.get("default"),
    }
    if declared["type"] == "boolean":
        return forms.BooleanField(**shared | overrides)
    if declared["type"] in ("integer", "number"):
        limits: dict[str, Any] = {"min_value": declared.get("minimum"), "max_value": declared.get("maximum")}
        field = forms.IntegerField if declared["type"] == "integer" else forms.FloatField
        return field(**shared | limits | overrides)
    line: dict[str, Any] = {
        "max_length": declared.get("maxLength"),
        "widget": forms.TextInput(NO_AUTOFILL_ATTRS),
    }
    return forms.CharField(**shared | line | overrides)


class UnencryptedBox(forms.BooleanField):
    """The box that accepts the end of encryption. Its cleaned value is the list of accepted risks."""

    def __init__(self) -> None:
        help_text = "Accept a storage that ends the backups' encryption."
        super().__init__(required=False, label=f"Accept: {UNENCRYPTED}", help_text=help_text)

    def clean(self, value: Any) -> list[str]:
        return [UNENCRYPTED] if super().clean(value) else []
