"""The `list_preview_rows` command, which lists the rows of a preview with their IDs."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.base import Refused, UserCommand
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from dashboard.management.sample_text import format_value
from dashboard.management.text import format_table
from jobs.models import RestoreJob
from jobs.repair.checks.permissions import find_repair, masked_rows, view_row_list
from jobs.repair.engine.model.row_list import ListedRow
from pgbr.logs import escape_controls


class Command(UserCommand):
    help = "List the rows of a repair's preview, with the IDs that `repair --leave-out` takes."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", help=JOB_ID_HELP)
        parser.add_argument("--search", default="", metavar="TEXT", help="only the rows with this text")
        parser.add_argument("--limit", type=int, default=50, metavar="N", help="list N rows (default: 50)")
        parser.add_argument("--offset", type=int, default=0, metavar="N", help="skip the first N rows")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        start = options["offset"]
        end = start + options["limit"]
        if not 0 <= start < end:
            raise Refused("`--limit` must be at least 1, and `--offset` at least 0.")
        user = self.acting_user(options)
        job = find_repair(user, resolve_id(user, options["id"], queues=[RestoreJob.queue]))
        listed, found = view_row_list(job, options["search"], by=user)
        rows = found[start:end]
        if options["json"]:
            for row in rows:
                self.print_json(vars(row))
        elif rows:
            self.print_lines(_format_rows(masked_rows(rows)))
        else:
            self.print_notice("No row matches.")
        if end < len(found):
            self.print_notice(f"{len(found):,} rows match. For the next ones, add `--offset {end}`.")
        if listed.notice:
            self.print_notice(listed.notice)


def _format_rows(rows: list[ListedRow]) -> list[str]:
    is_set = any(row.transaction for row in rows)
    lines = []
    for row in rows:
        ids = [row.id, row.transaction] if is_set else [row.id]
        change = f"{row.kind}, left out" if row.is_left_out else row.kind
        lines.append([*ids, escape_controls(row.table), change, _describe(row)])
    head = ["ID", "TRANSACTION"] if is_set else ["ID"]
    return format_table([*head, "TABLE", "CHANGE", "ROW"], lines)


def _describe(row: ListedRow) -> str:
    words = [f'"{row.title}"'] if row.title else []
    words += [f"{name}={format_value(value)}" for name, value in row.identifying.items()]
    words += [f"{name}: {format_value(old)} -> {format_value(new)}" for name, old, new in row.changes]
    return escape_controls("  ".join(words))
