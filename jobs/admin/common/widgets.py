"""Write-only form widgets for secrets."""

from __future__ import annotations

from typing import Any

from django import forms

NO_AUTOFILL_ATTRS = {"autocomplete": "off", "autocapitalize": "off", "spellcheck": "false"}


class WriteOnlyInput(forms.TextInput):
    """A text input that shows what is typed but never renders a value, even after a form error."""

    def __init__(self, attrs: dict[str, Any] | None = None) -> None:
        super().__init__(NO_AUTOFILL_ATTRS | {"class": "vLargeTextField"} | (attrs or {}))

    def format_value(self, value: Any) -> None:
        return None


class WriteOnlyTextarea(forms.Textarea):
    def __init__(self, attrs: dict[str, Any] | None = None) -> None:
        super().__init__(NO_AUTOFILL_ATTRS | {"rows": 4, "class": "vLargeTextField"} | (attrs or {}))

    def format_value(self, value: Any) -> None:
        return None


def password_input() -> forms.PasswordInput:
    return forms.PasswordInput(
        NO_AUTOFILL_ATTRS | {"autocomplete": "new-password", "class": "vTextField"}, render_value=False
    )
