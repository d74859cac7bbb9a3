"""The options for columns and rows that the repair commands share."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.repeated_options import CommaSeparated
from jobs.repair.engine.model.report import KINDS
from jobs.repair.engine.planning.policy import CHOICES

IDS_PER_ARGUMENT = 1000  # Linux limits one argument to 128 KiB.


def add_selection_options(parser: CommandParser) -> None:
    parser.add_argument(
        "--only",
        action=CommaSeparated,
        choices=KINDS,
        help="revert only this kind of change (repeatable; default in a period: deleted and updated)",
    )
    for flag, metavar, text in (
        ("--column", "[TABLE.]COLUMN", "restore only this column's old values"),
        ("--where", "COLUMN=VALUE", "only the rows that had this value; also <, > and 'COLUMN is null'"),
        ("--where-new", "COLUMN=VALUE", "only the rows to which the mistake gave this value"),
        ("--map-column", "[TABLE.]OLD=NEW", "this column was renamed since; omit NEW if it was dropped"),
    ):
        parser.add_argument(flag, action="append", metavar=metavar, help=f"{text} (repeatable)")
    parser.add_argument(
        "--exact-values", action="store_true", help="use the values of conditions even if they look mistyped"
    )


def given_selection(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the selection as arguments of `read_repair_choices`. `--map-column` belongs to the policy."""
    return {
        "columns": options["column"] or (),
        "where": options["where"] or (),
        "where_new": options["where_new"] or (),
        "only": options["only"] or (),
        "exact_values": options["exact_values"],
    }


def policy_options(repair: Mapping[str, Any]) -> Iterator[str]:
    """Yield the options that repeat a job's choices about conflicts and kept tables in another preview."""
    for name, choice in CHOICES.items():
        if name == "groups" or not repair.get(name):
            continue
        if choice.is_switch:
            yield f"--{choice.flag}"
        else:
            yield from (f"--{choice.flag}={value}" for value in repair[name])


def transaction_options(ids: Sequence[str]) -> Iterator[str]:
    """Yield the options with which `repair` reverts these transactions."""
    for start in range(0, len(ids), IDS_PER_ARGUMENT):
        yield f"--transaction={','.join(ids[start : start + IDS_PER_ARGUMENT])}"
