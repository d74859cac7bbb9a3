"""The `list_recovery_points` command, which lists the destructive statements found in a server's WAL."""

from __future__ import annotations

import shlex
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import read_bound
from dashboard.management.base import Refused, UserCommand
from dashboard.management.text import format_table, format_time, printable
from jobs.pitr.points.recovery_points import DEFAULT_LIMIT, list_points, point_as_dict
from jobs.pitr.recovery.latest import store_held_wal
from jobs.pitr.servers import find_server, older_servers
from jobs.pitr.windows import chains_of, is_recoverable
from pgbr.invocation import command

HEADERS = ("ID", "TIME", "KIND", "DATABASE", "OBJECT", "RECOVERABLE")
MAX_LIMIT = 100_000


class Command(UserCommand):
    help = (
        "List a server's DROP TABLE, TRUNCATE and DROP DATABASE statements, newest first. Pass an ID to "
        "`recover --before`."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="a server, or any database on it")
        parser.add_argument("--since", metavar="TIME", help='list only later ones, such as "2 hours ago"')
        parser.add_argument(
            "--limit",
            type=int,
            default=DEFAULT_LIMIT,
            metavar="N",
            help=f"list at most this many (default: {DEFAULT_LIMIT})",
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        server, limit = (
            find_server(options["name"], self.acting_user(options)),
            options["limit"],
        )
        if not 1 <= limit <= MAX_LIMIT:
            raise Refused(f"--limit must be between 1 and {MAX_LIMIT}.")
        since = None
        if options["since"] is not None:
            since = read_bound(server, options["since"], self.print_notice, is_end=False)
        store_held_wal(server)
        points, chains = list_points(server, since, limit + 1), chains_of(server)
        rows = []
        for point in points[:limit]:
            recoverable = is_recoverable(chains, point)
            if options["json"]:
                self.print_json(point_as_dict(point) | {"recoverable": recoverable})
            names = printable(point.database_name or "-"), printable(point.object_name)
            when, kind = format_time(point.time), point.get_kind_display()
            rows.append((point.public_id, when, kind, *names, "yes" if recoverable else "no"))
        if not options["json"]:
            self.print_lines(format_table(HEADERS, rows) if rows else ["No recovery points were found."])
        if len(points) > limit:
            self.print_notice("There are older recovery points. Raise --limit to list them.")
        for older in older_servers(server):
            listing = f"{command('pitr points')} {shlex.quote(older.name)}"
            self.print_notice(
                printable(f"An earlier history of {server.name} has its own points: `{listing}`.")
            )
