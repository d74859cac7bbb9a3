"""The `download_skipped_rows` command, which saves the rows that a repair could not change."""

from __future__ import annotations

from typing import Any, BinaryIO, cast

from django.core.management.base import CommandParser

from dashboard.management.base import Refused, UserCommand
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from dashboard.management.output_file import STDOUT, add_output_options, destination, new_file
from dashboard.management.text import printable
from jobs.models import RestoreJob
from jobs.repair.checks.permissions import download_skipped, find_repair


class Command(UserCommand):
    help = "Save the rows with conflicts of a repair or its preview as CSV, with their old values."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", help=JOB_ID_HELP)
        add_output_options(parser)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        to_stdout = options["output"] == STDOUT
        if to_stdout and (options["json"] or self.stdout.isatty()):
            raise Refused("`--output -` needs a redirected stdout, and cannot be combined with --json.")
        user = self.acting_user(options)
        row = find_repair(user, resolve_id(user, options["id"], queues=[RestoreJob.queue]))
        content = download_skipped(row, by=user)
        result = row.repair_record.result
        kept, total = result["skipped_kept"], sum(table["conflicts"] for table in result["tables"])
        if kept < total:
            self.print_notice(f"The {total:,} rows were too many to keep, so the file has only {kept:,}.")
        if to_stdout:
            cast(BinaryIO, self.stdout.buffer).write(content)
            return
        path = destination(options["output"], f"skipped-rows-{row.id.hex[:8]}.csv")
        try:
            with new_file(path, overwrite=options["force"]) as file:
                file.write(content)
        except OSError as error:
            raise Refused(f"Cannot write to {path}: {error.strerror or error}.") from error
        if options["json"]:
            self.print_json({"path": str(path), "rows": kept, "conflicts": total})
        else:
            self.print_line(printable(f"Saved {path}."))
