"""The `switch_over` command, which points a migrated or restored database's entry at its new server."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.base import UserCommand, add_yes_option
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from dashboard.management.results import format_warning
from dashboard.management.text import printable
from jobs.errors import Conflict
from jobs.models import MigrationJob, RestoreJob
from jobs.switch_over.operations import (
    Login,
    RoleRefused,
    SwitchOver,
    WritesNotAccepted,
    check_switch_over,
    switch_over,
)


class Command(UserCommand):
    help = (
        "Point a database at the server that it was migrated to, restored on or recovered on, and keep its "
        "schedules. The old server is first checked for writes that the new one lacks."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", help=JOB_ID_HELP)
        parser.add_argument(
            "--check",
            action="store_true",
            help="only print the effects, and exit with status 1 if writes may be lost",
        )
        parser.add_argument(
            "--ignore-writes",
            action="store_true",
            help="switch even if the source was written to, or that is unknown",
        )
        parser.add_argument(
            "--use-target-role",
            action="store_true",
            help="after a restore, connect as the role that restored it, not as the database's own",
        )
        add_yes_option(parser)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        try:
            self._switch(options)
        except WritesNotAccepted as error:
            raise Conflict(f"{error} {error.advice}, or pass --ignore-writes.") from error
        except RoleRefused as error:
            raise Conflict(f"{error} Fix that on the new server, or pass --use-target-role.") from error

    def _switch(self, options: dict[str, Any]) -> None:
        user = self.acting_user(options)
        queues = [MigrationJob.queue, RestoreJob.queue]
        job_id = resolve_id(user, options["id"], queues=queues, noun="migration or restore")
        login = Login(may_reuse_password=True, uses_target_role=options["use_target_role"])
        if options["check"] or not options["yes"]:
            plan = check_switch_over(job_id, by=user, login=login)
            if options["check"]:
                self._print(plan, "Nothing was switched.", as_json=options["json"])
                raise SystemExit(int(plan.may_lose_writes))
            self.confirm(options, plan.description.rstrip("."), plan.database.name)
        done = switch_over(job_id, by=user, ignore_writes=options["ignore_writes"], login=login)
        self._print(done, done.result, as_json=options["json"])

    def _print(self, plan: SwitchOver, result: str, *, as_json: bool) -> None:
        if as_json:
            self.print_json(plan.as_dict())
            return
        self.print_lines([printable(line) for line in (plan.writes["message"], *plan.effects, result)])
        for warning in (*plan.warnings, *plan.notes):
            self.print_notice(f"warning: {format_warning(warning)}")
