"""Base classes for management commands: the acting user, output and exit codes.

The exit code is 0 for success, 1 if a job failed or was cancelled, 2 for a usage error, an unknown name or
a refused request, 3 if a job is unfinished, and 124 if --timeout ended the wait. With --json, stdout contains
only JSON, one object per line.

Every command imports this module, so the code that follows and describes jobs is imported where it is used.
"""

from __future__ import annotations

import argparse
import gc
import math
import os
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import CommandError, CommandParser, SystemCheckError
from django.db.utils import InternalError, OperationalError, ProgrammingError

from dashboard.management.repeated_options import EXIT_REFUSED as EXIT_REFUSED
from dashboard.management.repeated_options import RepeatCheckingCommand
from dashboard.management.text import format_json, printable
from jobs.access.teams import acting_user as acting_user
from jobs.errors import ServiceError
from jobs.history import listing
from jobs.history.listing import JobView
from jobs.metadata.connections import NOT_MIGRATED
from jobs.models import MigrationJob, RestoreJob
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.errors import PgToolsError
from pgbr.storage.base import StoreError
from pgbr.system_checks import CONFIGURATION

EXIT_UNFINISHED = 3
EXIT_TIMED_OUT = 124  # The same as timeout(1).
EXIT_INTERRUPTED, EXIT_PIPE_CLOSED = 130, 141  # What a shell reports for SIGINT and SIGPIPE.


class Refused(CommandError):
    """The command was refused and did nothing. The message gives the reason and the remedy."""

    def __init__(self, message: str) -> None:
        super().__init__(printable(message), returncode=EXIT_REFUSED)


class PgbrCommand(RepeatCheckingCommand):
    """A command that reports a refused request with one line on stderr and exit code 2."""

    requires_system_checks: list[str] | tuple[str, ...] = (CONFIGURATION,)

    def run_from_argv(self, argv: list[str]) -> None:
        gc.freeze()  # Otherwise Python searches all loaded code for garbage several times when it exits.
        super().run_from_argv(argv)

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

    def acting_user(self, options: Mapping[str, Any]) -> User:
        return acting_user(options["user"], options.get("team"))

    def print_line(self, line: str) -> None:
        self.stdout.write(line)

    def print_lines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.print_line(line)

    def print_file(self, text: str) -> None:
        """Print the contents of a file as UTF-8, whatever the locale's encoding is."""
        if reconfigure := getattr(self.stdout, "reconfigure", None):
            reconfigure(encoding="utf-8")
        self.stdout.write(text, ending="")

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


class UserCommand(PgbrCommand):
    """A command that acts as a user and can print JSON."""

    def add_arguments(self, parser: CommandParser) -> None:
        add_user_option(parser)
        add_json_option(parser)


class JobCommand(UserCommand):
    """A command that acts on a job and can wait for it to finish."""

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument("--wait", action="store_true", help="wait for the job and print its result")
        add_timeout_option(parser)

    def execute(self, *arguments: Any, **options: Any) -> str | None:
        if options.get("timeout") is not None:
            options["wait"] = True
        return super().execute(*arguments, **options)

    def announce(self, job_id: UUID, user: User, options: Mapping[str, Any], message: str) -> None:
        """Report that a job is queued or, with --wait, wait for it and exit according to its result."""
        if not options["json"]:
            self.print_line(printable(message))
        view = self.wait_for(job_id, user, options) if options["wait"] else listing.find_job(user, job_id)
        self.report(view, options)

    def wait_for(
        self, job_id: UUID, user: User, options: Mapping[str, Any], check: Callable[[], object] = str
    ) -> JobView:
        from dashboard.management.progress_display import WaitTimedOut, follow_job

        try:
            quiet = options["verbosity"] == 0
            view = follow_job(job_id, user, self.stderr, quiet=quiet, timeout=options["timeout"], check=check)
        except WaitTimedOut as late:
            if options["json"] and late.view is not None:
                self.print_json(late.view.as_dict())
            self.print_notice(
                f"Stopped waiting after {options['timeout']:g}s. The job continues. To wait again, run "
                f"`{command('job wait')} {job_id}{account_options(options)}`."
            )
            raise SystemExit(EXIT_TIMED_OUT) from None
        except KeyboardInterrupt:
            self.print_notice(
                "Stopped waiting. The job continues. To cancel it, run "
                f"`{command('job cancel')} {job_id}{account_options(options)}`."
            )
            raise SystemExit(EXIT_INTERRUPTED) from None
        return view if options["json"] else listing.find_job(user, job_id, whole=True)

    def job_as_dict(self, view: JobView) -> dict[str, Any]:
        return view.as_dict()

    def format_result(self, view: JobView) -> str:
        from dashboard.management.results import format_result

        return format_result(view) + format_details(view)

    def accepting_command(self, view: JobView, options: Mapping[str, Any]) -> str:
        """Return the command that repeats a stopped job, and accepts its risks."""
        # A re-run asks again, so it must also name the risks that the job accepted.
        names = {risk.name for risk in view.found_risks if risk.stops or risk.accepted}
        accept = "".join(f" --accept {name}" for name in sorted(names.union(options.get("accept", ()))))
        confirm = " --yes" if options.get("yes") else ""
        return f"{command('job rerun')} {view.id}{accept}{confirm}{account_options(options)}"

    def report(self, view: JobView, options: Mapping[str, Any]) -> None:
        """Print the job as JSON (--json), or its result (--wait), or a warning if its queue has no worker.

        Exit with status 1 if the job failed or was cancelled, and 3 if it left damage that nobody accepted.
        """
        from dashboard.health.problems import live_workers
        from dashboard.management.results import no_worker_message

        if options["json"]:
            self.print_json(self.job_as_dict(view))
        elif options["wait"]:
            self.print_line(self.format_result(view))
        elif not live_workers(view.queue).exists():
            self.print_notice(no_worker_message(view.queue))
        if view.status == "failed" and any(risk.stops for risk in view.found_risks):
            self.print_notice(printable(f"To accept that, run `{self.accepting_command(view, options)}`."))
        if view.ended and view.status != "completed":
            raise SystemExit(1)
        if view.needs_attention:
            raise SystemExit(EXIT_UNFINISHED)


def account_options(options: Mapping[str, Any]) -> str:
    """Return the options with which another command acts in the same account."""
    return "".join(f" --{name} {shlex.quote(options[name])}" for name in ("user", "team") if options[name])


def format_details(view: JobView) -> str:
    """Return the further result lines of a migration, restore or drill, starting with a newline, or ""."""
    if view.queue == MigrationJob.queue:
        if migration := MigrationJob.objects.filter(id=view.id).first():
            return "".join(f"\n  {label:<8}{printable(text)}" for label, text in _migration_lines(migration))
    elif view.queue == RestoreJob.queue and view.proof:
        from jobs.drill.summary import describe_comparison

        drill = RestoreJob.objects.filter(id=view.id).first()
        if drill and (compared := describe_comparison(drill)):
            return f"\n  compared: {compared}"
    elif view.queue == RestoreJob.queue:
        from jobs.switch_over.replacement import move_of

        restore = RestoreJob.objects.filter(id=view.id).first()
        if restore and (move := move_of(restore, restore.user)):
            switch = command(f"database switch-over {restore.id}")
            return f"\n  next    If this replaces {printable(move.source.name)}, run `{switch}`"
    return ""


def _migration_lines(migration: MigrationJob) -> Iterator[tuple[str, str]]:
    from jobs.migrate.transfer import recorded_method
    from jobs.switch_over.operations import obstacle

    if method := recorded_method(migration):
        yield "method", method
    if migration.source_writes and not migration.source_changed:  # Otherwise it is among the risks.
        yield "source", migration.source_writes["message"]
    if not (obstacle(migration) or migration.needs_attention):
        switch = command(f"database switch-over {migration.id}")
        yield "next", f"`{switch}` points {migration.source_database_name} at the target"


def add_timeout_option(parser: CommandParser) -> None:
    parser.add_argument(
        "--timeout",
        type=_seconds,
        metavar="SECONDS",
        help=f"wait at most this long, then exit with status {EXIT_TIMED_OUT} while the job continues",
    )


def _seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds < math.inf:
        raise argparse.ArgumentTypeError(f"{text[:40]!r} is not a number of seconds, such as 600")
    return seconds


def add_user_option(parser: CommandParser, *, team: bool = True) -> None:
    parser.add_argument(
        "--user", metavar="USER", help="act as this user (default: the first active superuser)"
    )
    if team:
        parser.add_argument("--team", metavar="TEAM", help="act in this team, with the user's role there")


def add_json_option(parser: CommandParser) -> None:
    parser.add_argument("--json", action="store_true", help="print only JSON, one object per line")


def add_yes_option(parser: CommandParser) -> None:
    parser.add_argument("--yes", action="store_true", help="confirm destructive actions without a prompt")


def _metadata_db_error(error: Exception) -> Refused:
    reason = str(error).strip().splitlines()[0] if str(error).strip() else type(error).__name__
    if getattr(error.__cause__, "sqlstate", None) in NOT_MIGRATED:
        return Refused(
            f"The metadata database lacks tables or columns. Run `{command('migrate')}` first, "
            f"or wait if `{command('run')}` is still starting."
        )
    return Refused(f"Metadata database error: {reason}. Run `{command('doctor')}` for details.")
