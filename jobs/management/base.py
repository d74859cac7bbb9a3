"""Base classes for management commands: the acting user, output and exit codes.

The exit code is 0 for success, 1 if a job failed or was cancelled, and 2 for a usage error, an unknown name
or a refused request. With --json, stdout contains only JSON, one object per line.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import BaseCommand, CommandError, CommandParser, SystemCheckError
from django.db.utils import InternalError, OperationalError, ProgrammingError

from jobs.checks import CONFIGURATION
from jobs.crypto.fernet import CannotDecrypt
from jobs.db.connections import NOT_MIGRATED
from jobs.health.problems import live_workers
from jobs.management import listing
from jobs.management.listing import JobView
from jobs.management.progress_display import follow_job
from jobs.management.text import format_json, printable
from jobs.pgtools.errors import PgToolsError
from jobs.services import NotFound, ServiceError
from jobs.storage.base import StoreError
from pgbr.invocation import command

EXIT_REFUSED = 2
EXIT_INTERRUPTED, EXIT_PIPE_CLOSED = 130, 141  # What a shell reports for SIGINT and SIGPIPE.


class Refused(CommandError):
    """The command was refused and did nothing. The message gives the reason and the remedy."""

    def __init__(self, message: str) -> None:
        super().__init__(printable(message), returncode=EXIT_REFUSED)


class PgbrCommand(BaseCommand):
    """A command that reports a refused request with one line on stderr and exit code 2."""

    requires_system_checks: list[str] | tuple[str, ...] = (CONFIGURATION,)

    def execute(self, *arguments: Any, **options: Any) -> str | None:
        try:
            return super().execute(*arguments, **options)
        except (ServiceError, PgToolsError, StoreError, CannotDecrypt) as error:
            raise Refused(str(error)) from error
        except SystemCheckError as error:
            error.returncode = EXIT_REFUSED
            raise
        except (OperationalError, ProgrammingError, InternalError) as error:
            raise _metadata_db_error(error) from error
        except BrokenPipeError:
            # The reader has closed the pipe (`| head`). Redirect stdout so that the final flush does not
            # fail.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            raise SystemExit(EXIT_PIPE_CLOSED) from None

    def print_line(self, line: str) -> None:
        self.stdout.write(line)

    def print_notice(self, line: str) -> None:
        """Print a message for the user on stderr, so that it never mixes with JSON output."""
        self.stderr.write(line, self.style.WARNING)

    def print_json(self, value: Mapping[str, Any]) -> None:
        self.stdout.write(format_json(value))

    def confirm(self, options: Mapping[str, Any], consequence: str, name: str) -> None:
        """Raise `Refused` unless --yes was given or the user types `name` on a terminal.

        `consequence` is a clause that describes what will happen.
        """
        if options["yes"]:
            return
        if not sys.stdin.isatty():
            raise Refused(f"{consequence}. Pass --yes to confirm.")
        self.stderr.write(f"{printable(consequence)}. Type {printable(name)} to confirm: ", ending="")
        self.stderr.flush()
        if sys.stdin.readline().rstrip("\n") != name:
            raise Refused(f"The input did not match {name}. Nothing was changed.")


class JobCommand(PgbrCommand):
    """A command that acts on a job and can wait for it to finish."""

    def add_arguments(self, parser: CommandParser) -> None:
        add_user_option(parser)
        add_json_option(parser)
        parser.add_argument("--wait", action="store_true", help="wait for the job and print its result")

    def announce(self, job_id: UUID, user: User, options: Mapping[str, Any], message: str) -> None:
        """Report that a job is queued or, with --wait, wait for it and exit according to its result."""
        if not options["json"]:
            self.print_line(printable(message))
        view = self.wait_for(job_id, user, options) if options["wait"] else listing.find_job(user, job_id)
        self.report(view, options)

    def wait_for(self, job_id: UUID, user: User, options: Mapping[str, Any]) -> JobView:
        try:
            return follow_job(job_id, user, self.stderr, quiet=options["verbosity"] == 0)
        except KeyboardInterrupt:
            self.print_notice(
                f"Stopped waiting. The job continues. To cancel it, run `{command('cancel_job')} {job_id}`."
            )
            raise SystemExit(EXIT_INTERRUPTED) from None

    def format_result(self, view: JobView) -> str:
        return view.format_result()

    def report(self, view: JobView, options: Mapping[str, Any]) -> None:
        """Print the job as JSON (--json), or its result (--wait), or a warning if its queue has no worker.

        Exit with status 1 if the job failed or was cancelled.
        """
        if options["json"]:
            self.print_json(view.as_dict())
        elif options["wait"]:
            self.print_line(self.format_result(view))
        elif not live_workers(view.queue).exists():
            self.print_notice(listing.no_worker_message(view.queue))
        if view.ended and view.status != "completed":
            raise SystemExit(1)


def add_user_option(parser: CommandParser) -> None:
    parser.add_argument("--user", metavar="USER", help="act as this user (default: the only superuser)")


def add_json_option(parser: CommandParser) -> None:
    parser.add_argument("--json", action="store_true", help="print only JSON, one object per line")


def add_yes_option(parser: CommandParser) -> None:
    parser.add_argument("--yes", action="store_true", help="confirm destructive actions without a prompt")


def acting_user(name: str | None) -> User:
    """Return the user on whose behalf a command runs: the one called `name`, or the only superuser.

    Raise `NotFound` or `Refused`.
    """
    if name:
        found = User.objects.filter(username=name).first()
        if found is None:
            raise NotFound(f"There is no user named {name!r}.")
        return found
    superusers = User.objects.filter(is_superuser=True, is_active=True).order_by("username")[:10]
    if len(superusers) == 1:
        return superusers[0]
    if superusers:
        names = ", ".join(user.username for user in superusers)
        raise Refused(f"There are several superusers ({names}). Specify one with --user NAME.")
    raise Refused(f"There is no superuser yet. Create one with `{command('login_link')}`, or pass --user.")


def _metadata_db_error(error: Exception) -> Refused:
    reason = str(error).strip().splitlines()[0] if str(error).strip() else type(error).__name__
    if getattr(error.__cause__, "sqlstate", None) in NOT_MIGRATED:
        return Refused(f"The metadata database lacks tables or columns. Run `{command('migrate')}` first.")
    return Refused(f"Metadata database error: {reason}. Run `{command('doctor')}` for details.")
