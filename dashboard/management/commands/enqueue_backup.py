"""The `enqueue_backup` command, which enqueues a backup of a registered database."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.arguments import add_options, given_options
from dashboard.management.base import JobCommand
from jobs import services
from jobs.catalog.storages import ACCEPT_UNENCRYPTED_HELP
from jobs.models import Database
from pgbr.command_names import actions_of
from pgbr.invocation import command
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import FIELDS

GROUP_TITLES = {
    "common": "common dump options",
    "what": "objects to back up",
    "how": "dump output",
    "advanced": "advanced dump options",
}


class Command(JobCommand):
    help = "Back up a database."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="the database's name in pgbr")
        parser.add_argument(
            "--storage", metavar="NAME", help="target storage (default: the database's storage)"
        )
        parser.add_argument("--label", default="", metavar="TEXT", help="a note to find the backup by")
        parser.add_argument("--pin", action="store_true", help="protect the backup from deletion and expiry")
        parser.add_argument(
            "--expire-days",
            type=int,
            metavar="N",
            help="move the backup to the trash N days after it completes. With --pin, this applies only once "
            "it is unpinned",
        )
        parser.add_argument(
            "--accept", action="append", default=[], metavar="RISK", help=ACCEPT_UNENCRYPTED_HELP
        )
        super().add_arguments(parser)
        add_options(parser, FIELDS, DumpFlags, GROUP_TITLES)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        database = _find_database(user, options["name"])
        storage = services.find_storage(database, options["storage"]) if options["storage"] else None
        flags = given_options(FIELDS, options)
        keep = {name: options[name] for name in ("label", "pin", "expire_days", "accept")}
        job_id = services.enqueue_backup(database, flags, by=user, storage=storage, **keep)
        if options["pin"] and options["expire_days"]:
            self.print_notice("The backup is pinned, so --expire-days applies only once it is unpinned.")
        self.announce(job_id, user, options, f"Backup of {database.name} queued: {job_id}")


def _find_database(user: User, name: str) -> Database:
    try:
        return services.find_database(user, name)
    except services.NotFound as error:
        if name not in actions_of("backups"):
            raise
        raise services.NotFound(f"{error} Did you mean `{command(f'backups {name}')}`?") from None
