"""Loading a command under any of its names, with the help and the defaults of `pgbr.command_table`."""

from __future__ import annotations

import re
from argparse import SUPPRESS, Action, ArgumentParser, HelpFormatter
from typing import Any, NoReturn

from django.core.management import ManagementUtility, get_commands, load_command_class
from django.core.management.base import BaseCommand, CommandParser

from pgbr.command_names import entry_of, module_of
from pgbr.command_table import Entry

ALWAYS_COMMON = ("--json", "--yes", "--wait", "--no-wait")
NEVER_COMMON = ("--help", "--help-all", "--user", "--team", "--timeout")


class Commands(ManagementUtility):
    """Django's dispatcher, for an argv whose second item is a result of `split_name`."""

    def fetch_command(self, subcommand: str) -> BaseCommand:
        # Django carries on after an error in the settings, but then knows only its own commands.
        if self.settings_exception is not None:
            raise self.settings_exception
        return load_command(subcommand) if entry_of(subcommand) else super().fetch_command(subcommand)


def load_command(name: str) -> BaseCommand:
    """Return the command for a result of `split_name`. Django must be set up."""
    module = module_of(name)
    command = load_command_class(get_commands()[module], module)
    # A subclass also reaches the commands of Django and of other packages.
    command.__class__ = type("Command", (_Documented, type(command)), {})
    return command


class _Documented(BaseCommand):
    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        if entry := entry_of(subcommand):
            if entry.waits and subcommand == entry.name:
                _wait_by_default(parser)
            _add_short_help(parser, entry)
        _add_advice_to_errors(parser)
        return parser


def _add_advice_to_errors(parser: ArgumentParser) -> None:
    """Say what to do with a stray argument: a connection string, or a second pattern after one option."""
    fail = parser.error
    options = parser._option_string_actions

    def error(message: str) -> NoReturn:
        from pgbr.postgres.client.connection.user_input import is_connection_string

        if "--url" in options and is_connection_string(message):
            message += "\nTo give a connection string, pass `--url -` and write it to stdin."
        elif "--exclude-table" in options and re.match("unrecognized arguments: [^-]", message):
            message += "\nTo select several tables, repeat the option: `--table orders --table items`."
        fail(message)

    parser.error = error  # type: ignore[method-assign]


def _wait_by_default(parser: ArgumentParser) -> None:
    parser._option_string_actions["--wait"].help = SUPPRESS
    parser.add_argument("--no-wait", dest="wait", action="store_false", help="only queue the job")
    parser.set_defaults(wait=True)


def _add_short_help(parser: ArgumentParser, entry: Entry) -> None:
    """Make `--help` and usage errors short, and move the full help to `--help-all`."""
    positionals = [_placeholder(action) for action in parser._actions if not action.option_strings]
    usage = " ".join(["%(prog)s", *positionals, "[OPTIONS]"])
    parser.usage = f"{usage}\nexample: %(prog)s {entry.example}".rstrip()
    short_help = parser._option_string_actions["--help"]
    short_help.__class__, short_help.const = _ShortHelp, entry
    parser.add_argument("--help-all", action="help", help="show all options")


def _placeholder(action: Action) -> str:
    name = "|".join(action.choices) if action.choices else str(action.metavar or action.dest.upper())
    if action.nargs in ("*", "+"):
        name += " ..."
    return f"[{name}]" if action.nargs in ("?", "*") else name


class _ShortHelp(Action):
    def __call__(self, parser: ArgumentParser, *_: Any, **__: Any) -> NoReturn:
        print(short_help(parser, self.const), end="")
        parser.exit()


def short_help(parser: ArgumentParser, entry: Entry) -> str:
    """Return a command's usage, example, description, arguments and common options."""
    formatter = HelpFormatter(parser.prog)
    formatter.add_usage(parser.usage, [], [])
    formatter.add_text(parser.description)
    positionals = [action for action in parser._actions if not action.option_strings]
    for title, actions in (("arguments", positionals), ("common options", _common_options(parser, entry))):
        formatter.start_section(title)
        formatter.add_arguments(actions)
        formatter.end_section()
    return f"{formatter.format_help()}\nRun `{parser.prog} --help-all` for all options.\n"


def _common_options(parser: ArgumentParser, entry: Entry) -> list[Action]:
    known = parser._option_string_actions
    if entry.common:
        return [known[flag] for flag in (*entry.common.split(), *ALWAYS_COMMON) if flag in known]
    left_out = set(BaseCommand().create_parser("", "")._option_string_actions)
    # A command's own --user, such as that of `user login-link`, is in its example.
    left_out |= set(NEVER_COMMON) - set(entry.example.split())
    options = [action for action in parser._actions if action.option_strings]
    return [action for action in options if left_out.isdisjoint(action.option_strings)]
