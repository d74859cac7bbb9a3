"""The `add_self_backup` command, which schedules backups of the metadata database."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser

from jobs.management.arguments import find_named_storage
from jobs.management.base import PgbrCommand, acting_user, add_json_option, add_user_option
from jobs.management.text import format_time, printable
from schedules import self_backup
from schedules.management import listing
from schedules.models import Schedule

KEY_REMINDER = (
    "Keep ENCRYPTION_KEY elsewhere, too: without it nobody can read the passwords in these backups."
)


class Command(PgbrCommand):
    help = (
        "Back up pgbr's own database every six hours: databases, schedules, accounts and history. To run it "
        "again is harmless."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--storage",
            action="append",
            default=[],
            metavar="NAME",
            help="where it goes (default: the default storage); given again: where it is copied to",
        )
        add_user_option(parser)
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        storages = [find_named_storage(user, name) for name in options["storage"]]
        schedule = self_backup.ensure_schedule(by=user, storages=storages)
        ((row, health),) = listing.load_with_health(Schedule.objects.filter(id=schedule.id))
        if options["json"]:
            self.print_json(listing.as_dict(row, health))
            return
        summary = f"{row.name}: backs up pgbr's own database. {listing.describe_timing(row)}"
        self.print_line(printable(summary))
        self.print_line(f"  next run: {format_time(health.next_run_at)}")
        self.print_line(f"  {KEY_REMINDER}")
        if settings.EMBEDDED_DATABASE:
            self.print_line(f"  It is in {settings.PGBR_HOME / 'keys'}.")
