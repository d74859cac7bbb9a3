"""The `row_history` command, which lists the changes to a table's rows and their transactions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.core.management.base import CommandError, CommandParser

from dashboard.management.arguments import read_bound, read_keys
from dashboard.management.base import Refused
from dashboard.management.history_text import format_coverage, format_recovery
from dashboard.management.repair_rows import RowsCommand
from dashboard.management.repeated_options import CommaSeparated
from dashboard.management.text import printable
from dashboard.management.transaction_options import transaction_options
from jobs import services
from jobs.models.history import Status
from jobs.repair.engine.model.report import KINDS
from jobs.requests.row_history import history_server, read_query
from jobs.row_history.enqueue import HistoryOrder, check_order, enqueue_history
from jobs.row_history.limits import DroppedTable
from jobs.row_history.query import DEFAULT_LIMIT
from jobs.row_history.stored import find_history, view_history
from pgbr.crypto.age import parse_private_keys


class Command(RowsCommand):
    help = (
        "List the committed changes to the rows of a table or with a text, newest first, with their old and "
        "new values. Pass a transaction's ID to `repair --transaction`."
    )
    refuses_repeated_options = True

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="a database with point-in-time recovery")
        parser.add_argument(
            "--search",
            metavar="TEXT",
            help="find changed and deleted rows with this text, in any letter case",
        )
        parser.add_argument(
            "--match-underscores",
            action="store_true",
            help="let a space in the text also match an underscore",
        )
        parser.add_argument(
            "--table", metavar="[SCHEMA.]TABLE", help="the table of the rows (default with --search: all)"
        )
        for flag, metavar, text in (
            ("--where", "COLUMN=VALUE", "only rows with this value before or after a change; also < and >"),
            ("--where-new", "COLUMN=VALUE", "only rows with this value after a change"),
            ("--column", "COLUMN", "only updates that changed this column"),
        ):
            parser.add_argument(flag, action="append", metavar=metavar, help=f"{text} (repeatable)")
        parser.add_argument(
            "--only", action=CommaSeparated, choices=KINDS, help="only this kind of change (repeatable)"
        )
        parser.add_argument(
            "--since", metavar="TIME", help='the start, such as "3 days ago" (default: a day before the end)'
        )
        parser.add_argument("--until", metavar="TIME", help="the end (default: now)")
        parser.add_argument(
            "--limit",
            type=int,
            default=DEFAULT_LIMIT,
            metavar="N",
            help=f"show the values of at most this many changes (default: {DEFAULT_LIMIT})",
        )
        parser.add_argument(
            "--ids",
            action="store_true",
            help="print only the options for `repair`, or exit with status 1 if transactions may be missing",
        )
        parser.add_argument(
            "--key-file", metavar="PATH", help="the private key to read encrypted WAL (- for stdin)"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        if options["ids"] and options["json"]:
            raise Refused("--ids cannot be combined with --json.")
        user = self.acting_user(options)
        order = self._build(user, options)
        try:
            notices = check_order(order, by=user)
        except DroppedTable as error:
            recovery = format_recovery(order.database, error.point.public_id, user)
            raise Refused(" ".join([printable(str(error)), *recovery])) from None
        for notice in notices:
            self.print_notice(printable(notice))
        job_id = enqueue_history(order, notices, by=user)
        if options["ids"]:
            self._print_ids(job_id, user, options)
        else:
            self.announce(job_id, user, options, f"Row history of {order.database.name} queued: {job_id}")

    def _build(self, user: User, options: Mapping[str, Any]) -> HistoryOrder:
        database = services.find_database(user, options["name"])
        server = history_server(database, by=user)
        period = {}
        for name in ("since", "until"):
            if options[name] is not None:
                period[name] = read_bound(server, options[name], self.print_notice, is_end=name == "until")
        query = read_query(
            options["table"] or "",
            search=options["search"] or "",
            match_underscores=options["match_underscores"],
            where=options["where"] or (),
            where_new=options["where_new"] or (),
            columns=options["column"] or (),
            only=options["only"] or (),
            since=period.get("since"),
            until=period.get("until"),
            limit=options["limit"],
        )
        keys = parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else ()
        return HistoryOrder(server, database, query, keys)

    def _print_ids(self, job_id: UUID, user: User, options: Mapping[str, Any]) -> None:
        """Print the whole list on stdout or nothing, because a shell ignores the status of `$(...)`."""
        view = self.wait_for(job_id, user, options)
        if view.status != Status.COMPLETED:
            raise CommandError(self.format_result(view))
        result = view_history(find_history(user, job_id), by=user)
        for line in format_coverage(result):
            self.print_notice(line)
        if not all(gap.only_values for gap in result.history.gaps):
            raise CommandError(
                "No IDs are printed, because transactions may be missing. Leave out the incomplete periods "
                "with --since and --until, or omit --ids to see the transactions that were found."
            )
        self.print_lines(transaction_options(result.revertible))
