"""The `list_tokens` command, which lists API tokens without their secrets."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs import tokens
from jobs.management.base import PgbrCommand, acting_user, add_json_option, add_user_option
from jobs.management.text import format_table
from jobs.management.token_listing import HEADERS, as_json, table_cells
from pgbr.invocation import command


class Command(PgbrCommand):
    help = "List the API tokens that are not revoked. A superuser sees those of all users."

    def add_arguments(self, parser: CommandParser) -> None:
        add_user_option(parser)
        add_json_option(parser)

    def handle(self, **options: Any) -> None:
        found = tokens.describe(tokens.visible_tokens(acting_user(options["user"], options["team"])))
        if options["json"]:
            for token in found:
                self.print_json(as_json(token))
        elif found:
            for line in format_table(HEADERS, [table_cells(token) for token in found]):
                self.print_line(line)
        else:
            self.print_line(f"No tokens yet. Create one with `{command('create_token')}`.")
