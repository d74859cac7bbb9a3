"""The `report` command, which summarizes the backups and drills of a period."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import require_zone
from dashboard.management.base import Refused, UserCommand
from dashboard.management.text import format_seconds, format_table, format_time, printable
from jobs.times import parse_bound
from schedules.locks.status import Lock
from schedules.report import export
from schedules.report.build import build_report
from schedules.report.contents import DATABASE, PeriodReport, Row
from schedules.report.period import DEFAULT_DAYS, read_period

HEADERS = (
    "DATABASE", "OWNER", "COMPLETED", "FAILED", "CANCELLED", "SKIPPED", "PARTIAL", "ENCRYPTED", "OFF-SITE",
    "LONGEST GAP", "DRILLS", "SLOWEST RESTORE", "LOCK NOW",
)  # fmt: skip
DRILL_HEADERS = ("DATABASE", "OWNER", "ID", "ENDED", "RESULT", "RESTORE TIME")


class Command(UserCommand):
    help = "Report each database's backup runs, longest time without a backup, and drills in a period."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--since",
            metavar="TIME",
            help=f'the first day or a time, such as 2025-01-01 or "7 days ago" (default: {DEFAULT_DAYS} days '
            "before the end)",
        )
        parser.add_argument("--until", metavar="TIME", help="the last day or a time (default: now)")
        parser.add_argument("--csv", action="store_true", help="print CSV for a spreadsheet")
        parser.add_argument("--drills", action="store_true", help="list each drill instead of each database")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        if options["json"] and (options["csv"] or options["drills"]):
            raise Refused("--json prints the whole report, so it cannot be combined with --csv or --drills.")
        user = self.acting_user(options)
        period = read_period(options["since"], options["until"])
        for name in ("since", "until"):
            if options[name] is not None:
                require_zone(options[name], partial(parse_bound, is_end=name == "until"))
        report = build_report(period, by=user)
        if options["json"]:
            self.print_json(export.as_json(report))
        elif options["csv"]:
            self.print_file(export.drills_csv(report) if options["drills"] else export.databases_csv(report))
        else:
            self._print_table(report, drills=options["drills"])
            return
        for note in report.notes:
            self.print_notice(note)

    def _print_table(self, report: PeriodReport, *, drills: bool) -> None:
        self.print_line(f"From {format_time(report.period.since)} until {format_time(report.period.until)}")
        if drills:
            cells = [line for row in report.rows for line in _drill_cells(row)]
            lines = format_table(DRILL_HEADERS, cells) if cells else ["No drills ended in this period."]
        else:
            cells = [_cells(row) for row in report.rows]
            lines = format_table(HEADERS, cells, range(2, 10)) if cells else ["There were no databases."]
            lines += [f"{_name(row)}: {printable(' '.join(row.notes))}" for row in report.rows if row.notes]
        self.print_lines(lines + report.notes)


def _name(row: Row) -> str:
    return printable(row.name if row.kind == DATABASE else f"{row.name} ({row.kind})")


def _cells(row: Row) -> list[str]:
    return [
        _name(row),
        printable(row.owner),
        *(str(getattr(row, name)) for name in export.COUNTS),
        format_seconds(row.gap.seconds if row.gap else None),
        row.all_drills or "-",
        format_seconds(row.slowest_restore),
        _lock(row.lock) + (f"; PITR {_lock(row.pitr_lock)}" if row.pitr_lock else ""),
    ]


def _lock(lock: Lock | None) -> str:
    if lock is None:
        return "-"
    return f"{lock.state} until {format_time(lock.until)}" if lock.until else lock.state


def _drill_cells(row: Row) -> list[list[str]]:
    subject = [_name(row), printable(row.owner)]
    return [
        [*subject, str(one.id), format_time(one.completed_at), one.label, format_seconds(one.restore_seconds)]
        for one in row.drills
    ]
