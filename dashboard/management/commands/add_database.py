"""The `add_database` command, which tests a connection and registers the database."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management import ssh_options
from dashboard.management.base import Refused
from dashboard.management.database_options import DatabaseCommand, format_facts
from dashboard.management.secret_input import STDIN
from dashboard.management.text import printable
from dashboard.resources.databases import DATABASES
from jobs.connections.conninfo import conninfo_for, tunnel_key_line
from jobs.models import Database


class Command(DatabaseCommand):
    help = "Test the connection to a database and add it to pgbr. Without a URL, prompt for it."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the database's name in pgbr")
        self.add_connection_options(parser)
        super().add_arguments(parser)

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        if not given.keys() & {"url", "url_file"}:
            if not sys.stdin.isatty():
                raise Refused("No URL was given. Pass `--url -` and write the URL to stdin.")
            given["url"] = STDIN
        values = self.database_values(given, options) | {"name": options["name"]}
        self.complete_tunnel("", values)
        with transaction.atomic():  # A failed test rolls back the registration.
            database = DATABASES.create(values, by=user)
            facts = self.test_connection(database, options)
        self._report(database, facts, as_json=options["json"])
        if options["generate_ssh_key"] and not options["json"]:
            ssh_options.print_generated_key(self, database.ssh, tunnel_key_line(database))

    def _report(self, database: Database, facts: Mapping[str, Any] | None, *, as_json: bool) -> None:
        if as_json:
            tunnel = {"authorized_keys_line": tunnel_key_line(database)} if database.ssh else {}
            self.print_json({"id": str(database.id), "name": database.name, "facts": facts, **tunnel})
            return
        via = f" via {database.ssh}" if database.ssh else ""
        self.print_line(printable(f"{database.name}: {conninfo_for(database).masked()}{via}"))
        self.print_lines(format_facts(facts) if facts else ["  The connection was not tested."])
