"""The option that accepts risks, and the whole command that uses it."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.core.management.base import CommandParser

from dashboard.management.base import JobCommand, Refused
from dashboard.management.repeated_options import CommaSeparated
from jobs.risks.table import ACCEPT_HELP
from pgbr.invocation import command
from pgbr.postgres.client.mask import mask_secrets, passwords_in_arguments

if TYPE_CHECKING:
    from jobs.history.listing import JobView
    from jobs.requests.approval import Checked


def add_accept_option(parser: CommandParser) -> None:
    parser.add_argument(
        "--accept", action=CommaSeparated, default=[], metavar="RISK", help=f"{ACCEPT_HELP} Repeatable."
    )


class AcceptingCommand(JobCommand):
    """A command whose job can meet risks."""

    _typed: list[str] = []  # the command line after the program's name; empty for a call from Python

    def run_from_argv(self, argv: list[str]) -> None:
        self._typed = [*argv[1].split(), *argv[2:]]
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        add_accept_option(parser)
        super().add_arguments(parser)

    def accepting_advice(self, checked: Checked[Any]) -> str:
        """Return a sentence with this command as it would accept the risks that stop the job, or ""."""
        names = sorted({risk.name for risk in checked.risks if risk.stops})
        if checked.is_blocked or not (names and self._typed):
            return ""
        return f"To start it anyway, run `{self._typed_accepting(names)}`."

    def accepting_command(self, view: JobView, options: Mapping[str, Any]) -> str:
        if options.get("key_file") and self._typed:  # A re-run would lack the private key.
            return self._typed_accepting([risk.name for risk in view.found_risks if risk.stops])
        return super().accepting_command(view, options)

    def _typed_accepting(self, names: Sequence[str]) -> str:
        words = [word for word in self._typed if word != "--check"]
        line = command(shlex.join([*words, *(f"--accept={name}" for name in names)]))
        return mask_secrets(line, passwords_in_arguments(words))

    def refuse_risks(self, checked: Checked[Any]) -> None:
        if advice := self.accepting_advice(checked):
            raise Refused(f"{checked.result.refusal} {advice}")
