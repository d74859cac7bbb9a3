"""Command-line arguments generated from the option lists of pg_dump and pg_restore."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Mapping
from typing import Any

from django.core.management.base import CommandParser

from jobs.pgtools.options import Field


def add_options(
    parser: CommandParser,
    options: Iterable[Field],
    flags: type[Any],
    titles: Mapping[str, str],
    prefix: str = "",
) -> None:
    """Add a command-line argument to `parser` for each pg_dump or pg_restore option in `options`.

    The arguments are grouped under `titles`. `flags` is the class that holds the options' values and
    defaults. `prefix` distinguishes the two sides of a migration.
    """
    groups = {name: parser.add_argument_group(title) for name, title in titles.items()}
    for field in options:
        argument = _argument_kwargs(field, getattr(flags, field.name))
        argument["dest"] = prefix + field.name
        groups[field.group].add_argument(f"--{prefix}{field.option}", **argument)


def given_options(options: Iterable[Field], values: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the options that were given on the command line, keyed by their flag field names."""
    return {field.name: values[prefix + field.name] for field in options if prefix + field.name in values}


def _argument_kwargs(field: Field, default: object) -> dict[str, Any]:
    """Return the add_argument() keyword arguments for an option.

    An option that is not given is omitted from the result of parsing, so that defaults are defined in only
    one place.
    """
    shared: dict[str, Any] = {
        "default": argparse.SUPPRESS,
        "help": (field.help or field.label).replace("%", "%%"),
    }
    if field.kind == "either" or (field.kind == "switch" and default):
        return shared | {"action": argparse.BooleanOptionalAction}
    if field.kind == "switch":
        return shared | {"action": "store_true"}
    if field.kind == "number":
        return shared | {"type": int, "metavar": "N"}
    if field.kind == "patterns":
        return shared | {"action": "append", "metavar": "PATTERN"}
    if field.kind == "sections":
        return shared | {"action": "append", "choices": field.choices}
    if field.kind == "choice":
        return shared | {"choices": field.choices}
    return shared | {"metavar": "CODEC[:LEVEL]" if field.kind == "codec" else field.option.upper()}
