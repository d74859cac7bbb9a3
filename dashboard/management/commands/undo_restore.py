"""The `undo_restore` command, which undoes or redoes a restore, or drops the previous data."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management import text
from dashboard.management.accepting import add_accept_option
from dashboard.management.base import EXIT_UNFINISHED, UserCommand, add_yes_option
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from jobs import services
from jobs.history import listing
from jobs.kinds import REPAIRS
from jobs.models import MigrationJob, RestoreJob
from jobs.undo import operations

HEADERS = ("JOB", "DATABASE", "PREVIOUS DATA", "KEPT UNTIL")


class Command(UserCommand):
    help = (
        "Undo a restore or migration that replaced a database, an in-place table restore, or a repair. The "
        "restored data is kept for --redo. Without an ID, list the jobs that can be undone."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", nargs="?", help=JOB_ID_HELP)
        other = parser.add_mutually_exclusive_group()
        other.add_argument("--redo", action="store_true", help="reverse an undo")
        other.add_argument(
            "--drop", action="store_true", help="permanently drop the previous data, or a held database"
        )
        parser.add_argument(
            "--skip-conflicts",
            action="store_true",
            help="for a repair: leave the rows that later writes conflict with",
        )
        parser.add_argument(
            "--keep-column",
            action="append",
            default=[],
            metavar="[TABLE.]COLUMN",
            help="for a repair: keep later writes to this column instead of reporting conflicts (repeatable)",
        )
        add_accept_option(parser)
        add_yes_option(parser)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        if options["id"] is None:
            self._list(user, as_json=options["json"])
            return
        queues = [RestoreJob.queue, MigrationJob.queue]
        row = operations.find_target_job(
            user, resolve_id(user, options["id"], queues=queues, noun="restore or migration")
        )
        name = row.droppable_name if options["drop"] else row.kept_name
        if name is None:
            raise services.ServiceError(f"Job {row.id} has no previous database.")
        kept = text.printable(name)
        subject = f"The selected tables in {row.target_name}" if row.uses_undo_tables else row.target_name
        if row.kind in REPAIRS:
            subject = f"The repaired rows in {row.target_name}"
        choices = {"skip_conflicts": options["skip_conflicts"], "keep_columns": options["keep_column"]}
        choices["accept"] = options["accept"]
        known_warnings = list(row.warnings)
        if options["drop"]:
            self.confirm(options, f"{kept} will be dropped permanently", name)
            message = text.printable(operations.drop_previous(row, by=user))
        elif options["redo"]:
            consequence = f"{subject} will get the restored data again, and the current data is kept"
            self.confirm(options, consequence, row.target_name)
            operations.redo(row, by=user, unlimited=True, **choices)
            message = text.printable(operations.redo_message(row))
        else:
            consequence = f"{subject} will return to the state before the job, and the restored data is kept"
            if row.kind.undo_warning:
                consequence += f". {row.kind.undo_warning}"
            self.confirm(options, consequence, row.target_name)
            operations.undo(row, by=user, unlimited=True, **choices)
            message = text.printable(operations.undo_message(row))
        for warning in row.warnings:
            if warning not in known_warnings and not options["drop"]:  # A drop's warning is its message.
                self.print_notice(f"warning: {text.printable(warning)}")
        if options["json"]:
            self.print_json(listing.find_job(user, row.id).as_dict())
        else:
            self.print_line(message)
        if not (options["drop"] or all(risk.accepted for risk in operations.left_by_reversal(row))):
            raise SystemExit(EXIT_UNFINISHED)

    def _list(self, user: User, *, as_json: bool) -> None:
        rows = operations.list_previous_databases(user)
        if as_json:
            for row in rows:
                self.print_json(listing.find_job(user, row.id).as_dict() | {"kept_name": row.kept_name})
        elif rows:
            self.print_lines(text.format_table(HEADERS, [_cells(row) for row in rows]))
        else:
            self.print_line("There are no jobs that can be undone.")


def _cells(row: RestoreJob | MigrationJob) -> list[str]:
    cells = [str(row.id), row.target_name, row.kept_name or "", text.format_time(row.kept_until)]
    return [text.printable(cell) for cell in cells]
