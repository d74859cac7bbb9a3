"""The `add_schedule` command, which schedules backups of a database."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management.base import Refused
from dashboard.management.resource_command import add_setting, nested
from dashboard.management.schedule_options import ScheduleCommand
from dashboard.management.text import format_time, printable
from dashboard.resources.schedules import SCHEDULES
from schedules import listing
from schedules.models import Schedule


class Command(ScheduleCommand):
    help = "Add a backup schedule for a database. Without retention options, all backups are kept."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="name of the new schedule")
        self.offer(parser, "database", required=True, metavar="DB")
        self.add_schedule_options(parser, cron_required=True)
        add_setting(
            parser, "--disabled", "enabled", action="store_false", help="add the schedule without enabling it"
        )
        super().add_arguments(parser)

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        if given.get("refresh") == "":  # Probably an unset shell variable.
            raise Refused("--refresh: The name is empty.")
        if given.get("refresh_sql") and "refresh" not in given:
            raise Refused("--refresh-sql requires --refresh.")
        row = self._create(nested(given) | {"name": options["name"]}, user, options)
        self.print_warnings(row)
        self.report(row, f"{row.name}: backs up {row.database.name}. {listing.describe_timing(row)}", options)
        if options["json"]:
            return
        if row.refresh_target:
            self.print_line(printable(f"  refreshes: {row.refresh_target.name} ({row.refresh_address})"))
        self.print_line(f"  next run: {format_time(row.next_run_at)}" if row.enabled else "  disabled")

    def _create(self, values: Mapping[str, Any], user: User, options: Mapping[str, Any]) -> Schedule:
        """Create the schedule, after confirmation if it replaces a database.

        It is tried first and rolled back, so that no lock is held while the user decides.
        """
        with transaction.atomic():
            row = SCHEDULES.create(values, by=user)
            refresh = SCHEDULES.refresh_confirmation(None, row)
            if refresh is None:
                return row
            transaction.set_rollback(True)
        self.confirm(options, *refresh)
        return SCHEDULES.create(values, by=user)
