"""Restore options, preflight checks and confirmation for commands that write to a database."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

from django.core.management.base import CommandParser

from jobs.management import text
from jobs.management.arguments import add_options, given_options
from jobs.management.base import JobCommand, Refused, add_yes_option, format_details
from jobs.management.listing import JobView
from jobs.migrate.enqueue import MigrationOrder
from jobs.pgtools.options import Field
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.options import DESTRUCTIVE_MODES, MODES, PRESET_LABELS, PRESETS, RESTORE_FIELDS
from jobs.restore.check import CheckResult
from jobs.restore.enqueue import RestoreOrder, implied_mode, preset_flags
from jobs.util.text import pluralize

if TYPE_CHECKING:
    from jobs.pitr.recovery.enqueue import RecoveryOrder

Order = TypeVar("Order", RestoreOrder, MigrationOrder, "RecoveryOrder")

GROUP_TITLES = {
    "common": "common restore options",
    "what": "objects to restore",
    "how": "restore behavior",
    "advanced": "advanced restore options",
}
MODE_HELP = (
    "new: create the database. empty: use an existing empty database. replace: restore to a temporary "
    "database, swap the names and keep the previous database. existing: write to a database that has data, "
    "with --clean, --data-only or "
    "selected tables. Default: new with --as, empty for an empty target, existing with --table, and replace "
    "for a full restore of a full source. Otherwise a mode is required, unless no data can be lost or "
    "duplicated"
)


class TargetCommand(JobCommand):
    """A command whose job writes to a target database."""

    restore_fields: Sequence[Field] = RESTORE_FIELDS
    _printed_warnings: Sequence[str] = ()

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--as",
            dest="as_name",
            metavar="DBNAME",
            help="target database name (default: the one in the URL)",
        )
        parser.add_argument("--mode", choices=MODES, help=MODE_HELP)
        presets = "; ".join(f"{name} ({message})" for name, message in PRESET_LABELS.items())
        parser.add_argument("--preset", choices=list(PRESETS), default="same", help=presets)
        parser.add_argument("--check", action="store_true", help="run only the pre-flight checks")
        add_yes_option(parser)
        super().add_arguments(parser)
        add_options(parser, self.restore_fields, RestoreFlags, GROUP_TITLES)

    def mode(self, options: Mapping[str, Any]) -> str:
        """Return the restore mode that the options imply, or "" to let the preflight check suggest one."""
        return implied_mode(options["mode"], options["as_name"])

    def flags(self, options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the validated restore flags from the command's preset and options, as a dict.

        Raise `InvalidFlags` before any server is contacted or file stored.
        """
        return preset_flags(options["preset"], given_options(RESTORE_FIELDS, options), self.mode(options))

    def check_and_confirm(
        self, order: Order, run_check: Callable[[Order], CheckResult], options: Mapping[str, Any]
    ) -> Order:
        """Run the preflight check, and return the request with its mode set, ready to enqueue.

        Ask for confirmation if the mode can destroy data. With --check, print the findings and exit. Raise
        `Refused` with every blocker and its remedy.
        """
        check = run_check(order)
        order = order if order.mode else replace(order, mode=check.suggested_mode)
        if options["check"]:
            self._show(order, check, as_json=options["json"])
            raise SystemExit(1 if check.stops else 0)
        if check.stops:
            raise Refused(check.refusal)
        self._printed_warnings = check.warnings
        for warning in self._printed_warnings:
            self.print_notice(f"warning: {text.printable(warning)}")
        if order.mode in DESTRUCTIVE_MODES:
            self.confirm(options, describe_consequence(order, check), order.target_name)
        return order

    def format_result(self, view: JobView) -> str:
        """Describe the job's result without the pre-flight warnings that this command already printed.

        The worker repeats the checks and stores their warnings with the job, with its own full stops.
        """
        printed = {warning.replace(".", "") for warning in self._printed_warnings}
        warnings = [one for one in view.warnings if one.replace(".", "") not in printed]
        return view.format_result(warnings) + format_details(view)

    def _show(self, order: Order, check: CheckResult, *, as_json: bool) -> None:
        if as_json:
            self.print_json(check.as_dict(order.mode, order.target_name))
            return
        self.print_line(text.printable(f"{order.mode or 'no mode'}: {_format_target(order, check)}"))
        for finding in check.findings:
            self.print_line(f"  {finding.level:<5} {text.printable(finding.text)}")


def describe_consequence(order: RestoreOrder | MigrationOrder | RecoveryOrder, check: CheckResult) -> str:
    """Return a clause that says what a destructive mode will do to the target."""
    return f"{_format_target(order, check)} will be {DESTRUCTIVE_MODES[order.mode]}"


def _format_target(order: RestoreOrder | MigrationOrder | RecoveryOrder, check: CheckResult) -> str:
    target, facts = f"{order.target_name} at {check.host}", check.facts
    if facts is None or not facts.exists:
        return target
    return f"{target} ({text.format_size(facts.size_bytes)}, {pluralize(facts.tables, 'table')})"
