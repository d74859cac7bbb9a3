"""The `list_schedules` command, which lists schedules with their health."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.management.base import PgbrCommand, acting_user, add_json_option, add_user_option
from jobs.management.text import format_table, printable
from jobs.services import visible_to
from schedules.health import ScheduleHealth
from schedules.management import listing
from schedules.models import Schedule


class Command(PgbrCommand):
    help = "List schedules with their next run, last successful backup and health."

    def add_arguments(self, parser: CommandParser) -> None:
        add_user_option(parser)
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        found = listing.load_with_health(
            visible_to(acting_user(options["user"], options["team"]), Schedule.objects.all())
        )
        if options["json"]:
            for schedule, health in found:
                self.print_json(listing.as_dict(schedule, health))
        elif found:
            self._table(found)
        else:
            self.print_line("No schedules yet. Add one with `add_schedule`.")

    def _table(self, found: list[tuple[Schedule, ScheduleHealth]]) -> None:
        head, *lines = format_table(listing.HEADERS, [listing.table_cells(*each) for each in found])
        self.print_line(head)
        for line, (schedule, _) in zip(lines, found, strict=True):
            self.print_line(line)
            for error in filter(None, [schedule.broken, schedule.retention_error]):
                self.print_line(f"    {printable(error)}")
