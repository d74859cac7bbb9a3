"""The `rerun_job` command, which enqueues a new job that repeats an earlier one."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.accepting import AcceptingCommand
from dashboard.management.base import add_yes_option
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from jobs.history.rerun import Unconfirmed, rerun_job


class Command(AcceptingCommand):
    help = "Start a new job with the same settings as an earlier one."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", help=JOB_ID_HELP)
        add_yes_option(parser)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        original = resolve_id(user, options["id"])
        try:
            job_id = rerun_job(original, by=user, accept=options["accept"])
        except Unconfirmed as error:
            self.confirm(options, error.what, error.name)
            job_id = rerun_job(original, by=user, confirmed=True, accept=options["accept"])
        self.announce(job_id, user, options, f"Re-run of job {original} queued: {job_id}")
