"""Restore options, preflight checks and confirmation for commands that write to a database."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management import text
from dashboard.management.accepting import AcceptingCommand
from dashboard.management.arguments import add_options, given_options, read_keys
from dashboard.management.base import add_yes_option, format_details
from dashboard.management.results import format_result
from jobs.history.listing import JobView
from jobs.requests.approval import AnyOrder, NotConfirmed, check_order
from jobs.requests.build import Choices, read_choices
from pgbr.crypto.age import parse_private_keys
from pgbr.postgres.options import Field
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import DEFAULT_PRESET, MODES, PRESET_LABELS, PRESETS, RESTORE_FIELDS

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


class TargetCommand(AcceptingCommand):
    """A command whose job writes to a target database."""

    restore_fields: Sequence[Field] = RESTORE_FIELDS
    _printed_warnings: Sequence[str] = ()

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--as",
            dest="as_name",
            metavar="DBNAME",
            help="target database name (default: the one in the URL; if that is postgres, a migration "
            "without --mode creates a database with the source's name)",
        )
        parser.add_argument("--mode", choices=MODES, help=MODE_HELP)
        presets = "; ".join(f"{name} ({message})" for name, message in PRESET_LABELS.items())
        parser.add_argument("--preset", choices=list(PRESETS), default=DEFAULT_PRESET, help=presets)
        parser.add_argument("--check", action="store_true", help="run only the pre-flight checks")
        add_yes_option(parser)
        super().add_arguments(parser)
        add_options(parser, self.restore_fields, RestoreFlags, GROUP_TITLES)

    def choices(self, options: Mapping[str, Any]) -> Choices:
        """Return the validated target, restore options and keys. No server is contacted."""
        keys = parse_private_keys(read_keys(options["key_file"])) if options.get("key_file") else ()
        given = given_options(RESTORE_FIELDS, options)
        return read_choices(options["as_name"], options["mode"], given, preset=options["preset"], keys=keys)

    def submit(self, order: AnyOrder, user: User, options: Mapping[str, Any]) -> tuple[UUID, str]:
        """Check and enqueue the order. Return the job's id and a phrase such as "into shop (new) queued: ID".

        Ask for confirmation if the mode can destroy data. With --check, print the findings and exit.
        """
        checked = check_order(order, by=user).accepting(options["accept"])
        result, mode, name = checked.result, checked.order.mode, order.target_name
        if options["check"]:
            if options["json"]:
                self.print_json(result.as_dict(mode, name))
            else:
                self.print_line(text.printable(f"{mode or 'no mode'}: {checked.target}"))
                for finding in result.findings:
                    self.print_line(f"  {finding.level:<5} {text.printable(finding.text)}")
                if advice := self.accepting_advice(checked):
                    self.print_line(text.printable(advice))
            raise SystemExit(1 if result.stops else 0)
        self.refuse_risks(checked)
        self._printed_warnings = [] if result.stops else result.warnings
        for warning in self._printed_warnings:
            self.print_notice(f"warning: {text.printable(warning)}")
        try:
            checked.approve(None)
        except NotConfirmed as consequence:
            self.confirm(options, str(consequence), name)
        job_id = checked.enqueue(name)
        return job_id, f"into {name} ({mode}) queued: {job_id}"

    def format_result(self, view: JobView) -> str:
        """Describe the job's result without the pre-flight warnings that this command already printed.

        The worker repeats the checks and stores their warnings with the job, with its own full stops.
        """
        printed = {warning.replace(".", "") for warning in self._printed_warnings}
        warnings = [one for one in view.warnings if one.replace(".", "") not in printed]
        return format_result(view, warnings) + format_details(view)
