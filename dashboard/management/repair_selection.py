"""The flags of the repair commands, which follow from the declarations of a repair's options."""

from __future__ import annotations

from argparse import BooleanOptionalAction
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.repeated_options import CommaSeparated
from jobs.repair.engine.planning.policy import CHOICES
from jobs.requests.repair import OPTIONS


def add_repair_options(parser: CommandParser, names: Iterable[str]) -> None:
    """Add the flags of these options. One that is not given has the value None."""
    for name in names:
        choice = OPTIONS[name]
        settings: dict[str, Any] = {"help": f"{choice.help} Repeatable.", "metavar": choice.metavar}
        if choice.is_switch:
            settings = {
                "help": choice.help,
                "action": BooleanOptionalAction if choice.is_on else "store_true",
            }
        elif choice.values:
            settings |= {"action": CommaSeparated, "choices": choice.values, "metavar": None}
        elif name in ("groups", "leave_out"):
            settings["action"] = CommaSeparated
        elif name == "tables":
            settings |= {"action": "extend", "nargs": "+"}
        else:
            settings["action"] = "append"
        parser.add_argument(f"--{choice.flag}", dest=name, default=None, **settings)


def given_repair_options(options: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    """Return those of these options that were given, as arguments of `read_repair_choices`."""
    return {name: options[name] for name in names if options[name] is not None}


def policy_options(repair: Mapping[str, Any]) -> Iterator[str]:
    """Yield the options that repeat a job's choices about conflicts and kept tables in another preview."""
    for name, choice in CHOICES.items():
        value = repair.get(name)
        if choice.is_switch:
            if bool(value) != choice.is_on:
                yield f"--{choice.flag}" if value else f"--no-{choice.flag}"
        elif value and name == "leave_out":
            if ids := [one for one in value if one not in repair["transactions"]]:
                yield f"--{choice.flag}={','.join(ids)}"
        elif value and name != "groups":
            yield from (f"--{choice.flag}={entry}" for entry in value)
