"""The `list_transactions` command, which finds the transaction that a repair is to revert."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.crypto.age import parse_private_keys
from jobs.management.arguments import read_keys, read_moment
from jobs.management.base import UserCommand
from jobs.management.text import format_table, format_time, printable
from jobs.orders.repair import bring_back_options
from jobs.pitr.large_transactions import LARGE_ROWS
from jobs.pitr.servers import find_server
from jobs.pitr.transactions.search import DEFAULT_LIMIT, Query, list_transactions
from jobs.pitr.transactions.summary import Transaction

HEADERS = ("ID", "TIME", "DATABASE", "CHANGES")


class Command(UserCommand):
    help = (
        "List a server's large transactions and dropped columns, newest first, or search its WAL for small "
        "transactions. Pass an ID to `enqueue_repair --transaction`."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="a server, or any database on it")
        parser.add_argument("--since", metavar="TIME", help='list only later ones, such as "2 hours ago"')
        parser.add_argument("--until", metavar="TIME", help="list only earlier ones")
        parser.add_argument(
            "--table", default="", metavar="[SCHEMA.]TABLE", help="search the WAL for changes to this table"
        )
        parser.add_argument(
            "--min-rows",
            type=int,
            metavar="N",
            help=f"list only those that changed at least N rows; below {LARGE_ROWS}, this searches the WAL",
        )
        parser.add_argument(
            "--limit",
            type=int,
            default=DEFAULT_LIMIT,
            metavar="N",
            help=f"list at most this many (default: {DEFAULT_LIMIT})",
        )
        parser.add_argument(
            "--key-file", metavar="PATH", help="the private key to search encrypted WAL (- for stdin)"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        server = find_server(options["name"], self.acting_user(options))
        since, until = (
            None if options[name] is None else read_moment(server, options[name], self.print_notice).at
            for name in ("since", "until")
        )
        keys = parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else []
        query = Query(since, until, options["table"], options["min_rows"], options["limit"], keys)
        listing = list_transactions(server, query)
        if options["json"]:
            for transaction in listing.transactions:
                self.print_json(transaction.as_dict())
        elif listing.transactions:
            self.print_lines(format_table(HEADERS, list(map(_row, listing.transactions))))
        else:
            self.print_line("No transactions were found.")
        for notice in listing.notices:
            self.print_notice(printable(notice))
        if not (query.needs_wal or options["json"]):
            self.print_notice("Only large transactions are listed. Find others with --table or --min-rows 1.")


def _row(transaction: Transaction) -> tuple[str, ...]:
    changes = transaction.summary
    for options in bring_back_options(transaction):
        changes += f" (bring back with {options})"
    database = printable(transaction.database_name or "-")
    return str(transaction.id), format_time(transaction.time), database, printable(changes)
