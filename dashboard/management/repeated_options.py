"""Options with several values, and repeats of other options, of which argparse keeps only the last value."""

from __future__ import annotations

import argparse
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser, OutputWrapper

EXIT_REFUSED = 2
MAX_NUMBER = 2**31 - 1  # No integer option needs more than PostgreSQL's type integer holds.
GIVEN = "given_options"  # The parsed options have all values of each single-value option here, by dest.


class _StoreAndRecord(argparse._StoreAction):
    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        given = vars(namespace).setdefault(GIVEN, {})
        given.setdefault(self.dest, []).append(values)
        super().__call__(parser, namespace, values, option_string)


class CommaSeparated(argparse.Action):
    """A repeatable option that also takes several values with commas between them."""

    def __init__(self, *arguments: Any, **kwargs: Any) -> None:
        super().__init__(*arguments, **kwargs)
        if self.choices:
            self.choices = _EachChoice(self.choices)

    def __call__(self, _: Any, namespace: argparse.Namespace, values: Any, __: Any = None) -> None:
        earlier = getattr(namespace, self.dest, None) or []
        setattr(namespace, self.dest, earlier + _split(values))


class _EachChoice(list[str]):
    """The choices of a `CommaSeparated` option. argparse checks them before the action splits the value."""

    def __contains__(self, text: object) -> bool:
        return set(_split(str(text))) <= set(self)


def _split(text: str) -> list[str]:
    return [part.strip() for part in text.split(",")]


class RepeatCheckingCommand(BaseCommand):
    """A command that warns if a single-value option is repeated with another value, and uses the last one.

    With `refuses_repeated_options`, it exits with status 2 instead. So it does for a huge number.
    """

    refuses_repeated_options = False

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        self._flags_by_dest: dict[str, str] = {}
        self._integers: dict[str, str] = {}
        # Django creates the parser and adds the options in one call, so no action can be registered before.
        for action in parser._actions:
            if type(action) is argparse._StoreAction and action.option_strings:
                action.__class__ = _StoreAndRecord
                self._flags_by_dest.setdefault(action.dest, action.option_strings[0])
            if action.type is int and action.option_strings:
                self._integers[action.dest] = action.option_strings[0]
        return parser

    def execute(self, *arguments: Any, **options: Any) -> str | None:
        stderr = OutputWrapper(options["stderr"]) if options.get("stderr") else self.stderr
        for dest, flag in self._integers.items():
            if abs(int(options.get(dest) or 0)) > MAX_NUMBER:
                problem = f"{flag} is out of range. Use a number up to {MAX_NUMBER:,}."
                raise CommandError(problem, returncode=EXIT_REFUSED)
        for dest, values in options.pop(GIVEN, {}).items():
            if all(value == values[-1] for value in values):
                continue
            # The values are not shown, because they may contain a password.
            problem = f"{self._flags_by_dest[dest]} was given more than once, with different values."
            if self.refuses_repeated_options:
                raise CommandError(f"{problem} Give it only once.", returncode=EXIT_REFUSED)
            stderr.write(f"{problem} Only the last one is used.", self.style.WARNING)
        return super().execute(*arguments, **options)
