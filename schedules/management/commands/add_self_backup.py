"""The add_self_backup command, which schedules backups of the metadata database."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser

from jobs.management.cli import PgbrCommand, acting_user, add_json, add_user
from jobs.management.storages import named_storage
from jobs.management.text import moment, printable
from schedules import self_backup
from schedules.management import listing
from schedules.models import Schedule

KEYS = "Keep ENCRYPTION_KEY elsewhere, too: without it nobody can read the passwords in these backups."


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
        add_user(parser)
        add_json(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"])
        storages = [named_storage(user, name) for name in options["storage"]]
        schedule = self_backup.add(by=user, storages=storages)
        ((row, found),) = listing.shown(Schedule.objects.filter(id=schedule.id))
        if options["json"]:
            self.emit(listing.as_dict(row, found))
            return
        self.say(printable(f"{row.name}: backs up pgbr's own database. {listing.when(row)}"))
        self.say(f"  next run: {moment(found.next_run_at)}")
        self.say(f"  {KEYS}")
        if settings.EMBEDDED_DATABASE:
            self.say(f"  It is in {settings.PGBR_HOME / 'keys'}.")
