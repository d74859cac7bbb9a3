"""The `enqueue_clone_repair` command, which previews a repair from a provider's clones."""

from __future__ import annotations

import sys
from getpass import getpass
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandError, CommandParser

from dashboard.management.arguments import read_file, read_keys, read_url, to_url
from dashboard.management.base import Refused
from dashboard.management.repair_rows import RowsCommand
from dashboard.management.repair_selection import add_repair_options, given_repair_options
from dashboard.management.secret_input import MAX_BYTES
from dashboard.management.text import printable
from jobs import services
from jobs.models import CloneRepair
from jobs.requests.repair import CLONE_OPTIONS
from pgbr.crypto.age import parse_private_keys
from pgbr.invocation import command
from schedules.clones.check import BILLING, check_clones
from schedules.clones.steps import find_clone_repair, start_dumps, start_preview


class Command(RowsCommand):
    help = "Dump tables from a provider's clone of a database, and preview their repair."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the live database's name in pgbr")
        parser.add_argument(
            "--table", action="extend", nargs="+", required=True, metavar="PATTERN", help="tables to repair"
        )
        add_repair_options(parser, CLONE_OPTIONS)
        parser.add_argument(
            "--two-clones",
            action="store_true",
            help="after the URL of the clone from before the mistake, read that of a clone from just after "
            "it (default: compare with the live database). URLs come from a prompt, or one per line on stdin",
        )
        parser.add_argument(
            "--confirm-order", action="store_true", help="confirm that the first clone is the earlier one"
        )
        parser.add_argument("--key-file", metavar="PATH", help="private key, if the backups are encrypted")
        parser.add_argument("--ca-file", metavar="PATH", help="the clones' CAs (PEM), if they have their own")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        database = services.find_database(user, options["name"])
        if options["two_clones"] and not options["confirm_order"]:
            raise Refused("pgbr cannot tell which clone is earlier. Give it first, and pass --confirm-order.")
        if options["key_file"] == "-":
            raise Refused("The URLs are read from stdin. Use a file for --key-file.")
        keys = parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else []
        ca_certificate = read_file(options["ca_file"], MAX_BYTES) if options["ca_file"] else ""
        urls = [self._read_url("before")]
        if options["two_clones"]:
            urls.append(self._read_url("after"))
        order = check_clones(
            database,
            options["table"],
            *urls,
            is_order_confirmed=options["confirm_order"],
            keys=keys,
            ca_certificate=ca_certificate,
            choices=given_repair_options(options, CLONE_OPTIONS),
            by=user,
        )
        request = start_dumps(order, by=user)
        self.print_notice(BILLING)
        if options["wait"]:
            self._follow(request, user, options)
            return
        jobs = command("job list")
        self.announce(
            request.id, user, options, f"Dump queued: {request.id}. `{jobs}` will list the preview."
        )

    def _read_url(self, side: str) -> str:
        if sys.stdin.isatty():
            url = to_url(self, getpass(f"URL of the clone from {side} the mistake (not shown): "))
        else:
            url = read_url(self, "-", "stdin")
        if not url:
            raise Refused(f"The URL of the clone from {side} the mistake is missing. Write it to stdin.")
        return url

    def _follow(self, request: CloneRepair, user: User, options: dict[str, Any]) -> None:
        for dump_id in request.dump_ids:
            dump = self.wait_for(dump_id, user, options)
            if dump.status != "completed":
                self.report(dump, options)  # This exits.
        start_preview(request.id)  # The maintenance task would do this a few seconds later.
        request = find_clone_repair(user, request.id)
        if request.preview_id is None:
            raise CommandError(printable(request.error))
        self.announce(request.preview_id, user, options, f"Preview queued: {request.preview_id}")
