"""Dataclass fields that declare a user's setting: its default, limits, label and help.

The Python API uses such a dataclass directly. `dashboard.resources` presents its settings to the forms,
commands, HTTP API and configuration files, so that all of them have the same defaults.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from enum import Enum
from typing import Any


class Unset(Enum):
    """The value of an omitted setting whose default applies only in some situations."""

    UNSET = "unset"


UNSET = Unset.UNSET


@dataclass(frozen=True)
class Setting:
    """A switch, a text, a whole number or a list of texts, according to the type of `default`.

    - `group`: the part of the form in which it appears.
    - `key`: its name in commands, the API and files, if that is not the field's.
    - `limits`: the lowest and the highest value of a number.
    - `nullable`: whether a number can be None.
    """

    default: bool | int | str | tuple[()] | None
    label: str
    help: str
    group: str = ""
    key: str = ""
    limits: tuple[int, int] | None = None
    nullable: bool = False

    @property
    def value_type(self) -> type:
        if isinstance(self.default, tuple):
            return list[str]
        return int if self.default is None else type(self.default)

    def problem(self, value: object) -> str:
        """Return why a number is invalid, as a phrase that follows the setting's name, or ""."""
        if self.limits is None or (value is None and self.nullable):
            return ""
        low, high = self.limits
        if type(value) is int and low <= value <= high:
            return ""
        return f"must be a whole number from {low} to {high}"


def setting(default: Any, label: str, help: str, *, situational: bool = False, **details: Any) -> Any:
    """Declare a field of a dataclass as a `Setting`.

    A `situational` field starts as `UNSET`, and the code that saves it decides whether `default` applies.
    """
    declaration = Setting(default, label, help, **details)
    return field(default=UNSET if situational else default, metadata={"setting": declaration})


def declared_settings(cls: Any) -> dict[str, Setting]:
    """Return the settings that a dataclass declares, by the name of their field."""
    return {each.name: each.metadata["setting"] for each in fields(cls) if "setting" in each.metadata}
