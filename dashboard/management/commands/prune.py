"""The `prune` command, which applies or previews retention policies."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management import text
from dashboard.management.base import UserCommand
from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role
from jobs.services import visible_to
from schedules import services
from schedules.cron.fields import CronError
from schedules.models import Schedule
from schedules.prune import task
from schedules.prune.preview import CopyOutcome, preview_pruning
from schedules.retention import Policy

HEADERS = ("SCHEDULE", "STORAGE", "BACKUP", "TIME", "SIZE", "ACTION")


class Command(UserCommand):
    help = "Apply retention policies now and delete expired backups. Workers also do this after each backup."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--dry-run", action="store_true", help="show which backups would be deleted or kept, and why"
        )
        which = parser.add_mutually_exclusive_group()
        which.add_argument("name", nargs="?", metavar="NAME", help="prune only this schedule (default: all)")
        which.add_argument("--schedule", metavar="NAME", help="the same as NAME")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        if not options["dry_run"]:
            require_role(user, Role.ADMIN)
        name = options["schedule"] or options["name"]
        if name is not None:
            selected = [services.find(user, name)]
        else:
            selected = list(visible_to(user, Schedule.objects.order_by("name")))
        act = self._preview if options["dry_run"] else partial(self._prune, by=user)
        succeeded = [act(schedule, as_json=options["json"]) for schedule in selected]
        if not selected and not options["json"]:
            self.print_line("There are no schedules.")
        if not all(succeeded):
            raise SystemExit(1)

    def _preview(self, schedule: Schedule, *, as_json: bool) -> bool:
        try:
            outcomes = preview_pruning(schedule, Policy.of(schedule))
        except CronError as error:
            return self._report_error(schedule, str(error))
        failed = len(task.expired_failed_runs(schedule))
        if as_json:
            for outcome in outcomes:
                self.print_json(_as_dict(schedule, outcome))
            self.print_json({"schedule": schedule.name, "failed_runs": failed, "delete": True})
            return True
        name = text.printable(schedule.name)
        head, *lines = text.format_table(HEADERS, [_cells(name, outcome) for outcome in outcomes], right=[4])
        self.print_lines([head, *lines] if lines else [f"{name}: no successful backups."])
        if failed:
            self.print_line(f"{name}: {failed} failed runs would be deleted from the history.")
        return True

    def _prune(self, schedule: Schedule, *, as_json: bool, by: User) -> bool:
        try:
            pruned = task.prune_schedule(schedule)
        except CronError as error:
            return self._report_error(schedule, str(error))
        record_action(by, "prune", schedule, deleted=pruned)
        schedule.refresh_from_db(fields=["retention_error"])
        if as_json:
            self.print_json({"schedule": schedule.name, "deleted": pruned, "error": schedule.retention_error})
        else:
            self.print_line(f"{text.printable(schedule.name)}: {pruned} deleted.")
            if schedule.retention_error:
                self.print_notice(text.printable(schedule.retention_error))
        return schedule.retention_error is None

    def _report_error(self, schedule: Schedule, error: str) -> bool:
        self.print_notice(text.printable(f"{schedule.name}: {error}"))
        return False


def _as_dict(schedule: Schedule, outcome: CopyOutcome) -> dict[str, Any]:
    return {
        "schedule": schedule.name,
        "storage": outcome.storage.name,
        "backup": str(outcome.backup.id),
        "of": outcome.taken_at.isoformat(),
        "size": outcome.backup.size,
        "delete": outcome.delete,
        "reasons": outcome.reasons,
    }


def _cells(name: str, outcome: CopyOutcome) -> list[str]:
    return [
        name,
        text.printable(outcome.storage.name),
        str(outcome.backup.id),
        text.format_time(outcome.taken_at),
        text.format_size(outcome.backup.size),
        _action(outcome),
    ]


def _action(outcome: CopyOutcome) -> str:
    if not outcome.delete:
        return f"keep: {text.printable(outcome.reasons)}"
    return "move to the trash" if outcome.to_trash else "delete"
