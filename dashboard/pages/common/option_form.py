"""Forms generated from a list of command-line options (`pgbr.postgres.options.Field`)."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Protocol

from django import forms

from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.options import AUTO, Field, manual_url
from pgbr.util.references import options_named

MAX_DIGITS = 18  # int() raises ValueError for a string with thousands of digits.


class Flags(Protocol):
    """The interface of a validated set of pg_dump or pg_restore options, such as `DumpFlags`.

    Instances are built by a `from_dict` method that raises InvalidFlags.
    """

    def to_dict(self) -> dict[str, Any]: ...


@dataclass(frozen=True)
class OptionRow:
    """One pg_dump or pg_restore option as the form shows it.

    `option` is the command-line flag and `manual` is the link to the PostgreSQL manual. Both are empty for
    options that pgbr itself implements.
    """

    bound: forms.BoundField
    option: str
    is_switch: bool
    manual: str = ""


@dataclass(frozen=True)
class OptionGroup:
    """A section of the form. `is_open` is true if it contains an error or a non-default value."""

    title: str
    rows: list[OptionRow]
    is_open: bool


class NumberOrAutoField(forms.IntegerField):
    """A form field for a whole number or the word "auto"."""

    widget = forms.TextInput(NO_AUTOFILL_ATTRS | {"size": 6})
    default_error_messages = {"invalid": f"Enter a whole number or {AUTO}."}

    def clean(self, value: Any) -> Any:
        return AUTO if str(value).strip().lower() == AUTO else super().clean(value)


class OptionForm(forms.Form):
    """Base form for the options of pg_dump or pg_restore.

    `cleaned_data["given"]` holds the flags that differ from the defaults, as returned by `to_dict`. The
    `only` argument restricts the form to the named options. None means all options.
    """

    options: ClassVar[Sequence[Field]]
    # Maps option groups to headings. A group with an empty heading is always expanded.
    sections: ClassVar[Mapping[str, str]]
    flags: ClassVar[type[Any]]  # A class with from_dict, to_dict and a default for each option.
    either: ClassVar[Mapping[str, str]]  # Labels for the "", "yes" and "no" values of a three-state option.
    words: ClassVar[Mapping[str, str]] = {}  # Labels for choices whose name is not enough.
    own: ClassVar[frozenset[str]] = frozenset()  # Options that pgbr implements, not the tool.
    manual: ClassVar[str]  # The page of the PostgreSQL manual that documents the tool's options.
    presets: ClassVar[Mapping[str, Mapping[str, Any]]]
    placed_elsewhere: Collection[str] = ()  # Options that the page shows outside the groups.

    def __init__(self, *args: Any, only: frozenset[str] | None = None, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.shown = [field for field in self.options if only is None or field.name in only]
        defaults = self.flags()
        for field in self.shown:
            self.fields[field.name] = self._form_field(field, getattr(defaults, field.name))

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if self.errors:
            return values
        try:
            values["given"] = self.build_flags(values).to_dict()
        except InvalidFlags as error:
            for problem in error.problems:
                self.add_problem(problem)
        return values

    def build_flags(self, values: Mapping[str, Any]) -> Flags:
        """Build the pg_dump or pg_restore flags from cleaned form values, or raise InvalidFlags."""
        given = {field.name: to_flag_value(field, values[field.name]) for field in self.shown}
        given = {name: value for name, value in given.items() if value not in (None, "", [])}
        for field in self.shown:
            # A box that was left as it was is no request, so it cannot conflict with the other choices.
            if field.kind == "switch" and given.get(field.name) == self.fields[field.name].initial:
                del given[field.name]
        flags: Flags = self.flags.from_dict(given)
        return flags

    def groups(self) -> Iterator[OptionGroup]:
        for key, title in self.sections.items():
            fields = (field for field in self.shown if field.name not in self.placed_elsewhere)
            rows = [self._row(field) for field in fields if field.group == key]
            if rows:
                is_open = not title or any(self._is_changed_or_invalid(row.bound) for row in rows)
                yield OptionGroup(title, rows, is_open)

    def is_customized_beyond(self, ignored: Collection[str]) -> bool:
        """Return whether the form has an error, or a non-default value in an option that is not `ignored`."""
        others = (self[field.name] for field in self.shown if field.name not in ignored)
        return bool(self.errors) or any(map(self._is_changed_or_invalid, others))

    def _row(self, field: Field) -> OptionRow:
        is_switch = field.kind == "switch"
        if field.name in self.own:
            return OptionRow(self[field.name], "", is_switch)
        manual = manual_url(self.manual, field.option)
        return OptionRow(self[field.name], f"--{field.option}", is_switch, manual)

    @property
    def preset(self) -> str:
        """Return the key of the preset that matches the current values, or "" if none does."""
        shown = {name: self._flag_value(name) for name in self._preset_options() if name in self.fields}
        fitting = (key for key in self.presets if self._preset_values(key).items() >= shown.items())
        return next(fitting, "")

    @classmethod
    def with_preset(cls, values: Mapping[str, Any], preset: str) -> dict[str, Any]:
        """Return the form values with every preset-controlled option set according to `preset`."""
        return dict(values) | cls._preset_values(preset)

    @classmethod
    def _preset_options(cls) -> set[str]:
        return {name for known in cls.presets.values() for name in known}

    @classmethod
    def _preset_values(cls, preset: str) -> dict[str, Any]:
        defaults = cls.flags()
        values = {name: getattr(defaults, name) for name in cls._preset_options()}
        return values | dict(cls.presets.get(preset, {}))

    def _flag_value(self, name: str) -> Any:
        """Return a field's current value, converted to the type that the flags use."""
        value, default = self[name].value(), getattr(self.flags(), name)
        if isinstance(default, bool):
            return value not in (None, "", False, "False")
        if isinstance(default, int) and str(value or "").isdecimal() and len(str(value)) <= MAX_DIGITS:
            return int(value)
        return value if value is not None else default

    def add_problem(self, problem: str) -> None:
        """Add a problem to the field whose flag or name it starts with, or else as a non-field error.

        A leading "`--flag`: " or "name: " is removed, because the error is shown next to that field.
        """
        subject, _, message = problem.partition(": ")
        flag = next((f"--{option.name}" for option in options_named(problem) if problem[0] == "`"), "")
        name = next((field.name for field in self.shown if field.flag == flag), subject)
        if name not in self.fields:
            self.add_error(None, self._with_labels(problem))
        else:
            has_prefix = message and subject in (name, f"`{flag}`")
            self.add_error(name, self._with_labels(message if has_prefix else problem))

    def _with_labels(self, message: str) -> str:
        return with_labels(message, self.flags.operation())

    def _is_changed_or_invalid(self, bound: forms.BoundField) -> bool:
        default, value = bound.field.initial, bound.value()
        if bound.errors:
            return True
        if isinstance(default, bool):
            return bool(value) != default
        return value not in (None, "", [], default, str(default))

    def _form_field(self, field: Field, default: Any) -> forms.Field:
        shared: dict[str, Any] = {"label": field.label, "required": False}
        shared["help_text"] = self._with_labels(field.help)
        choices = [(choice, self.words.get(choice, choice)) for choice in field.choices]
        if field.kind == "choice":
            return forms.ChoiceField(choices=choices, initial=default, **shared)
        if field.kind == "switch":
            return forms.BooleanField(initial=default is not False, **shared)
        if field.kind == "either":
            return forms.ChoiceField(choices=list(self.either.items()), initial="", **shared)
        if field.kind == "number":
            number = NumberOrAutoField if field.auto else forms.IntegerField
            return number(min_value=field.low, max_value=field.high, initial=default, **shared)
        if field.kind == "sections":
            boxes = forms.CheckboxSelectMultiple()
            return forms.MultipleChoiceField(choices=choices, widget=boxes, initial=[], **shared)
        widget = forms.Textarea(NO_AUTOFILL_ATTRS | {"rows": 2, "placeholder": "One per line"})
        line = forms.TextInput(NO_AUTOFILL_ATTRS)
        return forms.CharField(widget=widget if field.kind == "patterns" else line, initial="", **shared)


def to_flag_value(field: Field, value: Any) -> Any:
    """Convert a form field's value to the value of its pg_dump or pg_restore option."""
    if field.kind == "either":
        return {"yes": True, "no": False}.get(value)
    if field.kind == "patterns":
        return [line.strip() for line in value.splitlines() if line.strip()]
    return value


def submitted_values(form: forms.Form) -> dict[str, Any]:
    """Return the raw values submitted to a bound form, whether or not they are valid."""
    return {
        name: field.widget.value_from_datadict(form.data, form.files, form.add_prefix(name))
        for name, field in form.fields.items()
    }


def initial_values(options: Sequence[Field], flags: Mapping[str, Any]) -> dict[str, Any]:
    """Convert an earlier job's flags to initial form values, dropping unknown options."""
    known = {field.name: field for field in options}
    return {name: _to_form_value(known[name], value) for name, value in flags.items() if name in known}


def _to_form_value(field: Field, value: Any) -> Any:
    if field.kind == "either":
        return {True: "yes", False: "no"}.get(value, "")
    if field.kind == "patterns" and isinstance(value, list):
        return "\n".join(str(item) for item in value)
    return value
