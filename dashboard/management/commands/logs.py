"""The `logs` command, which prints what a job's page shows under Timeline and Log, and the job's result."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.base import UserCommand, account_options, format_details
from dashboard.management.ids import JOB_ID_HELP, resolve_id
from dashboard.management.progress_display import format_progress
from dashboard.management.results import format_result
from dashboard.management.text import format_time, printable
from jobs.history import listing
from jobs.models import TimelineLine
from jobs.models.history import HISTORY
from jobs.runtime.private_details import show_details
from pgbr.invocation import command
from pgbr.logs import escape_controls
from pgbr.util.text import iso_time


class Command(UserCommand):
    help = (
        "Print a job's timeline, the messages of PostgreSQL's programs, and its result. The exit status is 0 "
        "even if the job failed."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("id", metavar="JOB", help=JOB_ID_HELP)
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        view = listing.find_job(user, resolve_id(user, options["id"]), whole=not options["json"])
        timeline = TimelineLine.objects.filter(job_id=view.id)
        row = HISTORY[view.queue]._base_manager.filter(id=view.id).first()
        if row and not options["json"]:
            show_details(row, user)
        log = row.log if row else ""
        if options["json"]:
            events = [{"at": iso_time(one.at), "event": one.event, "detail": one.detail} for one in timeline]
            self.print_json(view.as_dict() | {"timeline": events, "log": log})
            return
        self.print_line(printable(f"{view.subject.kind.title} of {view.subject.name}: {view.id}"))
        for line in timeline:
            event = f"{line.get_event_display()}: {line.detail}" if line.detail else line.get_event_display()
            self.print_line(f"  {format_time(line.at)}  {printable(event)}")
        if log:
            self.print_lines(["", *map(escape_controls, log.splitlines())])
        self.print_line("")
        if view.ended:
            self.print_line(format_result(view) + format_details(view))
        else:
            wait = command(f"job wait {view.id}{account_options(options)}")
            self.print_line(f"{format_progress(view)}. To follow the job, run `{wait}`.")
