"""The `list_transactions` command, which finds the transaction that a repair is to revert."""

from __future__ import annotations

import shlex
from argparse import BooleanOptionalAction
from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import read_bound, read_keys
from dashboard.management.base import Refused, UserCommand
from dashboard.management.repeated_options import CommaSeparated
from dashboard.management.text import format_table, format_time, printable
from dashboard.management.transaction_options import transaction_options
from jobs import times
from jobs.alarms.incidents import has_columns_again
from jobs.models import PitrServer
from jobs.pitr.servers import find_server
from jobs.pitr.transactions.runs import TransactionRun
from jobs.pitr.transactions.search import DEFAULT_LIMIT, MAX_LIMIT, Query, list_transactions
from jobs.pitr.transactions.summary import DEFINITIONS_STAY, REWRITE_REMEDY, VERBS, Transaction, TransactionId
from jobs.pitr.wal.large_transactions import LARGE_ROWS
from jobs.repair.engine.tables.column_names import name_argument
from jobs.requests.repair import bring_back_options
from pgbr.crypto.age import parse_private_keys

HEADERS = ("ID", "TIME", "DATABASE", "CHANGES")


class Command(UserCommand):
    help = (
        "List a server's large transactions and dropped columns, newest first, or search its WAL for small "
        "transactions. Pass an ID to `repair --transaction`."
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
            "--only",
            action=CommaSeparated,
            choices=list(VERBS),
            help="search the WAL for this kind of change (repeatable)",
        )
        parser.add_argument(
            "--fold",
            action=BooleanOptionalAction,
            help="show each run of similar transactions as one line (default: yes, except with --json)",
        )
        parser.add_argument("--run", metavar="ID", help="list the run that contains this transaction")
        parser.add_argument(
            "--ids", action="store_true", help="with --run, print only the options for `repair`"
        )
        parser.add_argument(
            "--limit",
            type=int,
            default=DEFAULT_LIMIT,
            metavar="N",
            help=f"list at most this many lines (default: {DEFAULT_LIMIT})",
        )
        parser.add_argument(
            "--key-file", metavar="PATH", help="the private key to search encrypted WAL (- for stdin)"
        )
        super().add_arguments(parser)

    def _bound(self, server: PitrServer, text: str | None, *, is_end: bool) -> datetime | None:
        return None if text is None else read_bound(server, text, self.print_notice, is_end=is_end)

    def handle(self, **options: Any) -> None:
        server = find_server(options["name"], self.acting_user(options))
        since = self._bound(server, options["since"], is_end=False)
        until = self._bound(server, options["until"], is_end=True)
        keys = parse_private_keys(read_keys(options["key_file"])) if options["key_file"] else []
        if options["ids"] and (options["json"] or not options["run"]):
            raise Refused("--ids needs --run, and cannot be combined with --json.")
        query = Query(
            since, until, options["table"], options["min_rows"], options["limit"], keys, options["only"] or ()
        )
        if options["run"]:
            self._open_run(server, query, options)
            return
        fold = not options["json"] if options["fold"] is None else options["fold"]
        listing = list_transactions(server, replace(query, fold=fold))
        self._print_runs(server, listing.runs, options)
        for notice in listing.notices:
            self.print_notice(printable(notice))
        if not (query.needs_wal or options["json"]):
            self.print_notice("Only large transactions are listed. Find others with --table or --min-rows 1.")

    def _open_run(self, server: PitrServer, query: Query, options: Mapping[str, Any]) -> None:
        wanted = TransactionId.parse(options["run"])
        listing = list_transactions(server, replace(query, fold=True, limit=MAX_LIMIT))
        for run in listing.runs:
            if any(each.id == wanted for each in run.transactions):
                break
        else:
            raise Refused(
                f"This search does not find {wanted}. Use the options of the search that listed it."
            )
        if options["ids"]:
            self.print_lines(transaction_options([str(each.id) for each in run.transactions]))
        else:
            self._print_runs(server, [TransactionRun([each]) for each in reversed(run.transactions)], options)
        for notice in (*listing.notices, *run.warnings):
            self.print_notice(printable(notice))

    def _print_runs(self, server: PitrServer, runs: list[TransactionRun], options: Mapping[str, Any]) -> None:
        if options["json"]:
            for run in runs:
                self.print_json(run.as_dict())
            return
        if not runs:
            self.print_line("No transactions were found.")
            return
        head, *lines = format_table(HEADERS, [_row(server, run) for run in runs])
        self.print_line(head)
        for line, run in zip(lines, runs, strict=True):
            self.print_line(line)
            for note in (*run.warnings, *_advice(run.first)):
                self.print_line(f"    {printable(note)}")
        if not all(run.is_single for run in runs):
            self.print_notice(
                "To list a run's transactions, repeat this command with `--run ID`. Add `--ids` to print "
                "them as the options with which `repair` reverts them."
            )


def _row(server: PitrServer, run: TransactionRun) -> tuple[str, ...]:
    first = run.first
    if run.is_single:
        changes = first.summary
        remedies = bring_back_options(first)
        if len(remedies) > 1 or (remedies and (first.rows or has_columns_again(server, first))):
            remedies = [f"`--transaction {first.id}`"]
        for options in remedies:
            changes += f" (bring back with {options})"
    else:
        start, end = (f"{each.time.astimezone(UTC):%H:%M:%S}" for each in (first, run.last))
        changes = f"{len(run.transactions):,} transactions, {start} to {end}: {run.summary}"
    database = printable(first.database_name or "-")
    return str(run.last.id), format_time(run.last.time), database, printable(changes)


def _advice(transaction: Transaction) -> Iterator[str]:
    for table in transaction.rewritten:
        at = shlex.quote(times.format_time(transaction.just_before))
        name = name_argument(*filter(None, (table.schema, table.table)))
        yield f"{REWRITE_REMEDY} with `--at {at} --table {name} --column NAME`."
    if transaction.dropped_columns or (transaction.rewritten and transaction.rows):
        yield DEFINITIONS_STAY
