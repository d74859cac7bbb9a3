"""Descriptions of command-line options and validation of their values, for pg_dump and pg_restore."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, ClassVar, Literal, Self
from urllib.parse import quote

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dumpfiles.patterns import pattern_problem

COMPRESSION_LEVELS = {"zstd": (1, 22), "gzip": (1, 9), "lz4": (1, 12)}
MAX_LIST_ITEMS = 1000
MAX_TEXT_CHARS = 1000
# A worker of 1.5.0 checks no risks. It fails a job that has this unknown option, before it changes anything.
NEEDS_NEW_WORKER = "needs_a_worker_of_pgbr_2"

Kind = Literal["choice", "codec", "switch", "either", "number", "text", "patterns", "sections"]
Group = Literal["common", "what", "how", "advanced"]
AUTO = "auto"
SECTIONS = ("pre-data", "data", "post-data")


def _check_value(field: Field, value: object) -> list[str]:
    """Validate a dump or restore option's value, and return a message naming it for each problem."""
    if field.kind == "switch" and not isinstance(value, bool):
        return [f"`{field.flag}` must be true or false."]
    if field.kind == "either" and not (value is None or isinstance(value, bool)):
        return [f"`{field.flag}` must be true, false or unset."]
    if field.kind == "number":
        return _check_number(field, value)
    if field.kind in ("patterns", "sections"):
        return _check_list(field, value)
    if field.kind in ("choice", "codec", "text"):
        return _check_text(field, value)
    return []


def _check_number(field: Field, value: object) -> list[str]:
    fits = isinstance(value, int) and not isinstance(value, bool) and field.low <= value <= field.high
    if fits or (field.auto and value == AUTO):
        return []
    alternative = f", or {AUTO}" if field.auto else ""
    return [f"`{field.flag}` must be a whole number from {field.low} to {field.high}{alternative}."]


def _check_text(field: Field, value: object) -> list[str]:
    if not isinstance(value, str):
        return [f"`{field.flag}` must be text."]
    if field.kind == "choice" and value not in field.choices:
        return [f"`{field.flag}` must be one of {', '.join(field.choices)}."]
    if field.kind == "codec" and value:
        return _check_codec(value)
    if field.name == "encoding" and not re.fullmatch(r"[A-Za-z0-9_-]*", value):
        return ["`--encoding` must be the name of an encoding, such as UTF8 or LATIN1."]
    return [f"`{field.flag}` {problem}." for problem in filter(None, [_text_problem(value)])]


def _check_codec(value: str) -> list[str]:
    codec, colon, level = value.partition(":")
    if codec == "none" and not colon:
        return []
    if codec not in COMPRESSION_LEVELS:
        return ["`--compress` must be none, zstd, gzip or lz4, with an optional level as in zstd:3."]
    low, high = COMPRESSION_LEVELS[codec]
    if colon and not (re.fullmatch(r"[0-9]{1,2}", level) and low <= int(level) <= high):
        return [f"`--compress` needs a level from {low} to {high} for {codec}, as in {codec}:{low}."]
    return []


def _check_list(field: Field, value: object) -> list[str]:
    if not isinstance(value, (list, tuple)) or not all(isinstance(item, str) for item in value):
        return [f"`{field.flag}` must be a list of strings."]
    if len(value) > MAX_LIST_ITEMS:
        return [f"`{field.flag}` accepts at most {MAX_LIST_ITEMS} entries."]
    if field.kind == "sections":
        if any(item not in SECTIONS for item in value):
            return [f"`--section` must be one of {', '.join(SECTIONS)}."]
        return []
    problems: list[str] = []
    for item in value:
        problem = _text_problem(item) or pattern_problem(item, field.dots)
        if problem:
            problems.append(f"`{field.flag}`: {item!r} {problem}.")
    return problems


def _text_problem(text: str) -> str:
    if not text.isprintable() or len(text) > MAX_TEXT_CHARS:
        return f"contains control characters or is longer than {MAX_TEXT_CHARS} characters"
    return ""


@dataclass(frozen=True)
class Field:
    """The definition of one dump or restore option.

    `name` is the attribute of the flags class, `option` the command-line option without dashes, and `label`
    and `help` the text for forms. `since` is the first major version of the tool that supports it. `kind`
    determines the type of the value:

    - "choice", "text": a str.
    - "codec": "CODEC[:LEVEL]".
    - "switch": a bool. If its default is None, it is on wherever it applies, and ignored elsewhere.
    - "either": a bool or None.
    - "number": an int from `low` to `high`, or "auto" if `auto` is true.
    - "patterns": a list of psql patterns, each with at most `dots` separating dots.
    - "sections": a list of items from `SECTIONS`.
    """

    name: str
    kind: Kind
    option: str
    label: str
    help: str
    group: Group
    since: int = 0
    choices: tuple[str, ...] = ()
    low: int = 0
    high: int = 0
    dots: int = 0
    auto: bool = False

    @property
    def flag(self) -> str:
        return f"--{self.option}"


def switch(name: str, label: str, help: str, group: Group, since: int = 0) -> Field:
    """Define a boolean option whose command-line name is `name` with dashes."""
    return Field(name, "switch", name.replace("_", "-"), label, help, group, since)


@dataclass(frozen=True)
class BaseFlags(ABC):
    """The base class for a validated set of dump or restore options.

    A subclass declares one dataclass field for each of its `_fields`.
    """

    _fields: ClassVar[tuple[Field, ...]]
    _operation: ClassVar[str]
    _tool: ClassVar[str]

    @classmethod
    def operation(cls) -> str:
        """Return what these options are for: "backup" or "restore"."""
        return cls._operation

    @classmethod
    def from_dict(cls, values: object) -> Self:
        """Build flags from untrusted JSON, using the default for each absent key.

        Raise `InvalidFlags` with all unknown keys, wrong types and out-of-range values or, if there are none,
        with all contradictory options.
        """
        if not isinstance(values, Mapping):
            raise InvalidFlags([f"The options of a {cls._operation} must be a JSON object."])
        names = {field.name for field in cls._fields}
        problems = [f"There is no option {key!r}." for key in values if key not in names]
        for field in cls._fields:
            if field.name in values:
                problems += _check_value(field, values[field.name])
        if problems:
            raise InvalidFlags(problems)
        frozen: dict[str, Any] = {}
        for key, value in values.items():
            frozen[key] = tuple(value) if isinstance(value, list) else value
        flags = cls(**frozen)
        contradictions = flags._contradictions()
        if contradictions:
            raise InvalidFlags(contradictions)
        return flags

    def to_dict(self) -> dict[str, Any]:
        """Return the non-default options as a JSON-compatible dict that `from_dict` accepts."""
        return {
            field.name: list(value) if isinstance(value, tuple) else value
            for field in fields(self)
            if (value := getattr(self, field.name)) != field.default
        }

    def unsupported_options(self, toolset: Toolset) -> list[str]:
        """Return a message for each selected option that the toolset does not support."""
        return [
            f"`{field.flag}` needs {self._tool} {field.since} or later, but the client tools for this server "
            f"are version {toolset.label}."
            for field in self._fields
            if field.since > toolset.major and field.name in self.to_dict()
        ]

    @abstractmethod
    def _contradictions(self) -> list[str]:
        """Return a message for each combination of options that is not allowed."""


def option_arguments(field: Field, value: Any) -> list[str]:
    """Return the command-line arguments for an option's value, or none if it is off or empty."""
    if field.kind == "switch":
        return [f"--{field.option}"] if value else []
    if isinstance(value, tuple):
        return [f"--{field.option}={item}" for item in value]
    return [f"--{field.option}={value}"] if value else []


def describe_option(field: Field, value: Any) -> str:
    """Describe one option and its value, such as "include tables: a b"."""
    label = field.label.lower()
    if field.kind == "either":
        return label if value else f"without {label}"
    if field.kind == "switch":
        return label
    if isinstance(value, tuple):
        return f"{label}: {' '.join(value)}"
    return f"{label}: {value}"


def manual_url(page: str, option: str) -> str:
    """Return the URL of an option's description on a page of the PostgreSQL manual.

    Options have no anchors, so the URL ends in a text fragment for the browser to scroll to.
    `page` is a URL such as `MANUAL`.
    """
    return f"{page}:~:text={quote('--' + option, safe='').replace('-', '%2D')}"
