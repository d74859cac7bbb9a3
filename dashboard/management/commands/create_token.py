"""The `create_token` command, which prints a new API token."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.base import UserCommand
from dashboard.management.token_listing import as_json
from jobs.access import tokens
from jobs.access.roles import role_of
from jobs.databases.lookup import find_database
from jobs.models.api import TokenRole


class Command(UserCommand):
    help = "Create an API token and print it. It cannot be shown again."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="the token's name, which Activity shows")
        parser.add_argument(
            "--role",
            choices=TokenRole.values,
            help="what the token may do; backup only starts and watches backups (default: the user's role)",
        )
        parser.add_argument(
            "--database",
            action="extend",
            nargs="+",
            metavar="DB",
            help="limit the token to these databases; repeatable (default: all)",
        )
        parser.add_argument(
            "--expires-days",
            type=int,
            metavar="N",
            help="expire after this many days (default: never)",
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user, names = self.acting_user(options), options["database"]
        token, secret = tokens.create(
            user,
            options["name"],
            role=options["role"] or role_of(user).group,
            databases=None if names is None else [find_database(user, name) for name in names],
            expires_days=options["expires_days"],
            by=user,
        )
        if options["json"]:
            self.print_json(as_json(tokens.describe([token])[0]) | {"token": secret})
        else:
            self.print_line(secret)
