"""The `list_schedules` command, which lists schedules with their health."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import add_database_filter
from dashboard.management.base import UserCommand
from dashboard.management.text import format_table, format_time, printable
from jobs.databases.lookup import find_database
from jobs.services import visible_to
from pgbr.invocation import command
from schedules import listing
from schedules.health import ScheduleHealth
from schedules.models import Schedule

HEADERS = ("NAME", "DATABASE", "FREQUENCY", "NEXT RUN", "LAST SUCCESS", "SCOPE", "HEALTH")


class Command(UserCommand):
    help = "List schedules with their next run, last successful backup and health."

    def add_arguments(self, parser: CommandParser) -> None:
        add_database_filter(parser, "only schedules of this database")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        schedules = visible_to(user, Schedule.objects.all())
        if options["name"] is not None:
            schedules = schedules.filter(database=find_database(user, options["name"]))
        found = listing.load_with_health(schedules)
        if options["json"]:
            for schedule, health in found:
                self.print_json(listing.as_dict(schedule, health))
        elif found:
            self._table(found)
        else:
            self.print_line(f"No schedules yet. Add one with `{command('schedule add')}`.")

    def _table(self, found: list[tuple[Schedule, ScheduleHealth]]) -> None:
        head, *lines = format_table(HEADERS, [_cells(*each) for each in found])
        self.print_line(head)
        for line, (schedule, _) in zip(lines, found, strict=True):
            self.print_line(line)
            for error in filter(None, [schedule.broken, schedule.retention_error]):
                self.print_line(f"    {printable(error)}")


def _cells(schedule: Schedule, health: ScheduleHealth) -> tuple[str, ...]:
    state = listing.describe_health(schedule, health)
    return (
        printable(schedule.name),
        printable(schedule.database.name),
        printable(listing.describe_timing(schedule)),
        format_time(health.next_run_at),
        format_time(health.last_success),
        schedule.scope.label,
        "disabled" if state == "off" else state,
    )
