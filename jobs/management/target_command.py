"""Restore options, preflight checks and confirmation for commands that write to a database."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, TypeVar

from django.core.management.base import CommandParser

from jobs.management import text
from jobs.management.arguments import add_options, given_options
from jobs.management.base import JobCommand, Refused, add_yes_option
from jobs.management.listing import JobView
from jobs.migrate.enqueue import MigrationOrder
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.options import Field
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.option_checks import mode_problems
from jobs.pgtools.restore.options import MODES, PRESET_LABELS, PRESETS, RESTORE_FIELDS
from jobs.restore.check import CheckResult
from jobs.restore.enqueue import RestoreOrder
from jobs.restore.preflight.finding import Finding
from jobs.restore.preflight.run import blocking_findings
from jobs.util.text import pluralize

Order = TypeVar("Order", RestoreOrder, MigrationOrder)

DESTRUCTIVE_MODES = {"replace": "replaced", "existing": "modified"}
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
        return options["mode"] or ("new" if options["as_name"] else "")

    def flags(self, options: Mapping[str, Any]) -> dict[str, Any]:
        """Return the validated restore flags from the command's preset and options, as a dict.

        Raise `InvalidFlags` before any server is contacted or file stored.
        """
        preset = dict(PRESETS[options["preset"]])
        flags = RestoreFlags.from_dict(preset | given_options(RESTORE_FIELDS, options))
        if (mode := self.mode(options)) and (problems := mode_problems(flags, mode, plain=True)):
            raise InvalidFlags(problems)
        return flags.to_dict()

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
            raise Refused(" / ".join(map(_format_finding, blocking_findings(check.findings))))
        self._printed_warnings = [_format_finding(one) for one in check.findings if one.level == "warn"]
        for warning in self._printed_warnings:
            self.print_notice(f"warning: {text.printable(warning)}")
        if order.mode in DESTRUCTIVE_MODES:
            consequence = f"{_format_target(order, check)} will be {DESTRUCTIVE_MODES[order.mode]}"
            self.confirm(options, consequence, order.target_name)
        return order

    def format_result(self, view: JobView) -> str:
        """Describe the job's result without the pre-flight warnings that this command already printed.

        The worker repeats the checks and stores their warnings with the job, with its own full stops.
        """
        printed = {warning.replace(".", "") for warning in self._printed_warnings}
        return view.format_result([one for one in view.warnings if one.replace(".", "") not in printed])

    def _show(self, order: RestoreOrder | MigrationOrder, check: CheckResult, *, as_json: bool) -> None:
        if as_json:
            values = {
                "stops": check.stops,
                "mode": order.mode,
                "host": check.host,
                "target_name": order.target_name,
                "findings": [asdict(finding) for finding in check.findings],
            }
            self.print_json(values | check.losses.as_dict())
            return
        self.print_line(text.printable(f"{order.mode or 'no mode'}: {_format_target(order, check)}"))
        for finding in check.findings:
            self.print_line(f"  {finding.level:<5} {text.printable(_format_finding(finding))}")


def _format_finding(finding: Finding) -> str:
    title = finding.title if finding.title.endswith((".", ":", "?")) else f"{finding.title}."
    return " ".join(filter(None, [title, finding.detail, finding.remedy]))


def _format_target(order: RestoreOrder | MigrationOrder, check: CheckResult) -> str:
    target, facts = f"{order.target_name} at {check.host}", check.facts
    if facts is None or not facts.exists:
        return target
    return f"{target} ({text.format_size(facts.size_bytes)}, {pluralize(facts.tables, 'table')})"
