"""The `enqueue_recovery` command, which enqueues a point-in-time recovery of one database."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import read_moment
from dashboard.management.base import acting_user
from dashboard.management.target_command import TargetCommand
from jobs import services
from jobs.pitr.servers import find_server
from jobs.requests.build import build_recovery
from pgbr.postgres.restore.options import RESTORE_FIELDS

SOURCE_HELP = "The database to take from the server. Default: that of the recovery point, or else of NAME."


class Command(TargetCommand):
    help = "Recover a database, or some of its tables, to a point in time."
    restore_fields = tuple(
        replace(field, help=SOURCE_HELP) if field.name == "source_database" else field
        for field in RESTORE_FIELDS
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "name", metavar="NAME", help="a database with point-in-time recovery, or its server"
        )
        moment = parser.add_mutually_exclusive_group(required=True)
        moment.add_argument(
            "--at",
            metavar="TIME",
            help='recover every commit up to this time, such as "14:30 UTC", "2025-03-01 14:30:05+01:00" or '
            '"10 minutes ago", or "latest" for all that is stored',
        )
        moment.add_argument(
            "--before", metavar="ID", help="recover to just before this point (see `pitr points`)"
        )
        parser.add_argument(
            "--into", required=True, metavar="NAME", help="the database whose server and credentials are used"
        )
        parser.add_argument(
            "--key-file",
            metavar="PATH",
            help="private key of an encrypted storage, used only for this recovery (- for stdin)",
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = acting_user(options["user"], options["team"])
        server = find_server(options["name"], user)
        into = services.find_database(user, options["into"])
        order = build_recovery(
            server,
            into,
            self.choices(options),
            named=options["name"],
            source_database=options.get("source_database"),
            moment=None if options["at"] is None else read_moment(server, options["at"], self.print_notice),
            before=options["before"],
            by=user,
            notify=self.print_notice,
        )
        job_id, queued = self.submit(order, user, options)
        self.announce(job_id, user, options, f"Recovery of {order.description} {queued}")
