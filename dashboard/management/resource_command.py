"""Base classes for the commands that list, add, edit and delete the objects of `dashboard.resources`."""

from __future__ import annotations

import json
import re
from abc import ABC, abstractmethod
from argparse import SUPPRESS, BooleanOptionalAction, _ActionsContainer
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management.base import Refused, UserCommand, add_yes_option
from dashboard.management.repeated_options import CommaSeparated
from dashboard.management.secret_input import STDIN
from dashboard.management.text import format_table, printable
from dashboard.resources.base import Resource, Settings, declaration
from jobs.access.roles import Role, owner_label, require_role
from jobs.errors import InvalidValue
from jobs.pitr.setup.connection_changes import collect_notes
from pgbr.invocation import command
from pgbr.util.references import Reference, render

SETTING_PREFIX = "set:"  # Followed by a setting's dotted name, this is the `dest` of the option that sets it.
ARGUMENTS_BY_TYPE: dict[str, dict[str, Any]] = {
    "boolean": {"action": BooleanOptionalAction},
    "integer": {"type": int, "metavar": "N"},
    "number": {"type": float, "metavar": "N"},
    "array": {"action": "append"},
    "string": {},
}
RISK_OPTION: dict[str, Any] = {"action": CommaSeparated, "metavar": "RISK"}


def add_setting(parser: _ActionsContainer, flag: str, setting: str, **kwargs: Any) -> None:
    """Add an option that gives the value of `setting`. It is absent from the result unless it is given."""
    parser.add_argument(flag, dest=SETTING_PREFIX + setting, default=SUPPRESS, **kwargs)


def add_declared(
    parser: _ActionsContainer,
    model: type[Settings],
    setting: str,
    flag: str = "",
    note: str = "",
    **kwargs: Any,
) -> None:
    """Add an option with the type, default and help that `model` declares for a setting.

    The flag of `keep.daily` is `--keep-daily`, unless another is given. `note` is added to the help.
    """
    declared = declaration(model, setting)
    sentences = [declared["description"], note]
    if default := declared.get("default"):
        sentences.append(f"Default: {'on' if default is True else json.dumps(default)}.")
    if declared["type"] == "array":
        sentences.append("Repeatable.")
    found = dict(ARGUMENTS_BY_TYPE[declared["type"]])
    if choices := declared.get("items", declared).get("enum"):
        found["choices"] = [choice for choice in choices if choice]
    found["help"] = " ".join(filter(None, sentences))
    add_setting(parser, flag or "--" + re.sub(r"[._]", "-", setting), setting, **found | kwargs)


def given_values(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of the options of `add_setting` that were given, by setting."""
    return {
        dest.removeprefix(SETTING_PREFIX): value
        for dest, value in options.items()
        if dest.startswith(SETTING_PREFIX)
    }


def nested(given: Mapping[str, Any]) -> dict[str, Any]:
    """Turn values with dotted names, such as `keep.daily`, into tables."""
    values: dict[str, Any] = {}
    for setting, value in given.items():
        table, _, key = setting.partition(".")
        if key:
            values.setdefault(table, {})[key] = value
        else:
            values[setting] = value
    return values


def add_enabled_options(parser: CommandParser, kind: str) -> None:
    group = parser.add_mutually_exclusive_group()
    add_setting(group, "--enable", "enabled", action="store_true", help=f"enable the {kind}")
    add_setting(group, "--disable", "enabled", action="store_false", help=f"disable the {kind}")


class ResourceCommand(UserCommand, ABC):
    resource: ClassVar[Resource[Any]]

    def execute(self, *arguments: Any, **options: Any) -> str | None:
        with collect_notes() as notes:
            result = super().execute(*arguments, **options)
        for note in notes:
            self.print_notice(printable(note))
        return result

    def warn_if_managed(self, row: Any, effect: str) -> None:
        if row.managed_by:
            notice = (
                f"{row.name} is managed by the configuration file {row.managed_by}. Applying that file can "
                f"{effect}, so make the same change there."
            )
            self.print_notice(printable(notice))


class ListCommand(ResourceCommand):
    headers: ClassVar[Sequence[str]]
    example: ClassVar[str]  # The command line that adds the first object.

    @abstractmethod
    def cells(self, row: Any, details: Mapping[str, Any]) -> Sequence[str]:
        """Return an object's line of the table. `details` is its JSON."""

    def listed_rows(self, user: User, options: Mapping[str, Any]) -> list[Any]:  # noqa: ARG002
        return list(self.resource.visible(user).order_by("name", "pk"))

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        rows = self.listed_rows(user, options)
        found = [(row, self.resource.describe(row)) for row in rows]
        if options["json"]:
            for _, details in found:
                self.print_json(details)
            return
        if found:
            self._print_table(found, user)
        if not any(row.user_id for row in rows):  # The instance's default storage always exists.
            what = f"No {'other ' if rows else ''}{self.resource.plural} yet"
            self.print_line(f"{what}. Add one with `{command(self.example)}`.")

    def _print_table(self, found: Sequence[tuple[Any, Mapping[str, Any]]], user: User) -> None:
        shows_owner = any(row.user_id not in (None, user.pk) for row, _ in found)
        shows_manager = any(row.managed_by for row, _ in found)
        headers = [*self.headers]
        if shows_owner:
            headers.append("OWNER")
        if shows_manager:
            headers.append("MANAGED BY")
        lines: list[list[str]] = []
        for row, details in found:
            cells = [*self.cells(row, details)]
            if shows_owner and row.user_id:
                cells.append(owner_label(row.user))
            elif shows_owner:
                cells.append("")
            if shows_manager:
                cells.append(row.managed_by)
            lines.append([printable(cell) or "-" for cell in cells])
        self.print_lines(format_table(headers, lines))


class SettingsCommand(ResourceCommand):
    """A command whose options are settings. Errors about a setting name its option."""

    flags: dict[str, str]  # The option of each setting, by its dotted name.

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        self.flags = {"name": "NAME"} | {
            action.dest.removeprefix(SETTING_PREFIX): action.option_strings[0]
            for action in reversed(parser._actions)
            if action.dest.startswith(SETTING_PREFIX)
        }
        return parser

    def offer(self, parser: _ActionsContainer, setting: str, flag: str = "", **kwargs: Any) -> None:
        """Add the option for one of the resource's settings. See `add_declared`."""
        add_declared(parser, self.resource.settings, setting, flag, **kwargs)

    @abstractmethod
    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        """Do the work. `given` has the values of the options that were given, by setting."""

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        require_role(user, Role.ADMIN)  # Refuse before prompting for a secret.
        given = given_values(options)
        readers = [self.flags[name] for name, value in given.items() if value == STDIN]
        if len(readers) > 1:
            raise Refused(f"Only one of {' and '.join(readers)} can read stdin. Use a file for the others.")
        try:
            self.run(user, given, options)
        except InvalidValue as error:
            message, flag = render(str(error), self._as_flag), self._flag_of(error.field)
            raise Refused(f"{flag}: {message}" if flag else message) from error

    def report(self, row: Any, summary: str, options: Mapping[str, Any]) -> None:
        if options["json"]:
            self.print_json(self.as_dict(row))
        else:
            self.print_line(printable(summary))

    def as_dict(self, row: Any) -> dict[str, Any]:
        return self.resource.describe(row)

    def _as_flag(self, reference: Reference) -> str | None:
        flag = self._flag_of(reference.text.strip("`")) if len(reference.words) == 1 else ""
        return flag and f"`{flag}`"

    def _flag_of(self, setting: str) -> str:
        """Return the option for a setting, for the list that contains it, or for a dump option; or ""."""
        parts = re.split(r"[.\[]", setting)
        names = [*(".".join(parts[:end]) for end in range(len(parts), 0, -1)), f"options.{setting}"]
        return next((self.flags[name] for name in names if name in self.flags), "")


class EditCommand(SettingsCommand):
    required: ClassVar[Sequence[str]] = ()  # The settings that cannot be unset, besides the name.
    unset_example: ClassVar[str]

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help=f"the {self.resource.kind}'s name")
        add_setting(parser, "--rename", "name", metavar="NAME", help="the new name")
        parser.add_argument(
            "--unset",
            action="append",
            default=[],
            metavar="OPTION",
            help=f"remove an option, as in `--unset {self.unset_example}`; repeatable",
        )
        super().add_arguments(parser)

    def changes(self, row: Any, given: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the top-level settings to update. A nested one keeps its values that were not named."""
        unset = [self._setting_to_unset(option, given) for option in options["unset"]]
        if not given and not unset:
            raise Refused("No change was given. Run the command with --help to list its options.")
        changes: dict[str, Any] = {}
        for setting in [*unset, *given]:
            name, _, key = setting.partition(".")
            if not key:
                changes[name] = given[name] if name in given else self.unset_value(name)
                continue
            if name not in changes:
                changes[name] = dict(self.resource.read(row)[name])
            if setting in given:
                changes[name][key] = given[setting]
            else:
                changes[name].pop(key, None)
        return changes

    def unset_value(self, setting: str) -> Any:
        return self.resource.settings.model_fields[setting].default

    def report(self, row: Any, summary: str, options: Mapping[str, Any]) -> None:
        self.warn_if_managed(row, "overwrite this change")
        super().report(row, summary, options)

    def _setting_to_unset(self, option: str, given: Mapping[str, Any]) -> str:
        flag = f"--{option.lstrip('-').replace('_', '-')}"
        setting = next((name for name, known in self.flags.items() if known == flag), None)
        if setting is None:
            raise Refused(
                f"--unset: there is no setting {option[:40]!r}. Give an option's name without the leading "
                f"dashes, such as {self.unset_example}."
            )
        if setting in ("name", *self.required):
            raise Refused(f"--unset: {flag} has no default. Give it a new value instead.")
        if setting in given:
            raise Refused(f"--unset: {flag} is also given a value. Use only one of the two.")
        return setting


class DeleteCommand(ResourceCommand):
    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help=f"the {self.resource.kind}'s name")
        add_yes_option(parser)
        super().add_arguments(parser)

    @abstractmethod
    def consequences(self, row: Any) -> tuple[str, str]:
        """Return two noun phrases: what deleting the object removes, and what stays."""

    def delete(self, row: Any, user: User, options: Mapping[str, Any]) -> None:  # noqa: ARG002
        self.resource.delete(row, by=user)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        row = self.resource.find(user, options["name"])
        identity = {"id": str(row.pk), "name": row.name}
        removed, kept = self.consequences(row)
        if not options["yes"]:
            # Do not ask the user to confirm a deletion that would be refused.
            with transaction.atomic():
                self.delete(self.resource.visible(user).get(pk=row.pk), user, options)
                transaction.set_rollback(True)
        self.warn_if_managed(row, "add it again")
        subject = f"the {self.resource.kind} {row.name}"
        self.confirm(options, f"Deleting {subject} removes {removed}. It keeps {kept}", row.name)
        self.delete(row, user, options)
        if options["json"]:
            self.print_json(identity | {"deleted": True, "removed": removed, "kept": kept})
            return
        self.print_line(printable(f"Deleted {subject}."))
        self.print_line(f"  removed: {printable(removed)}")
        self.print_line(f"  kept: {printable(kept)}")
