"""The `wait_job` command, which waits for a job that is already queued."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.base import add_json_option, add_timeout_option, add_user_option
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from dashboard.management.repair_rows import RowsCommand


class Command(RowsCommand):
    help = (
        "Wait for a job and print its result. Exit with status 1 if it failed or was cancelled, "
        "and 3 if it is unfinished."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", help=JOB_ID_HELP)
        add_user_option(parser)
        add_json_option(parser)
        add_timeout_option(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        view = self.wait_for(resolve_id(user, options["id"]), user, options)
        self.report(view, options | {"wait": True})
