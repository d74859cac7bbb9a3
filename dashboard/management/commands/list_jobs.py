"""The `list_jobs` command, which lists the newest jobs."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management import text
from dashboard.management.arguments import add_database_filter
from dashboard.management.base import Refused, UserCommand
from jobs.databases.lookup import find_database
from jobs.history import listing
from jobs.history.feed.filters import EXPIRED
from jobs.history.listing import JobView
from jobs.kinds import PREVIEWS
from jobs.models.base import Queue
from jobs.models.history import Status
from jobs.models.unfinished import UNFINISHED

HEADERS = ("ID", "KIND", "STATUS", "DATABASE", "SIZE", "CREATED", "DURATION", "SCOPE")
# The display name of the status "pending", which the JSON output keeps.
QUEUED = "queued"


class Command(UserCommand):
    help = "List the most recent jobs, including queued and expired ones."

    def add_arguments(self, parser: CommandParser) -> None:
        add_database_filter(parser, "only jobs of this database")
        parser.add_argument("--queue", choices=Queue.values, help="filter by queue")
        parser.add_argument(
            "--status",
            choices=[QUEUED, *Status.values, UNFINISHED, EXPIRED],
            help="filter by status (pending is the same as queued; expired runs have no files left)",
        )
        parser.add_argument(
            "--limit", type=int, default=50, metavar="N", help="maximum number of jobs (default: 50)"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        if options["limit"] < 1:
            raise Refused("--limit must be at least 1.")
        user = self.acting_user(options)
        status = Status.PENDING.value if options["status"] == QUEUED else options["status"]
        name = options["name"]
        if name is not None and not listing.newest_jobs(user, None, None, 1, database=name):
            find_database(user, name)  # A removed database still has jobs, but a misspelled one is an error.
        views = listing.newest_jobs(user, options["queue"], status, options["limit"], database=name)
        if options["json"]:
            for view in views:
                self.print_json(view.as_dict())
        elif views:
            self._table(views)
        else:
            self.print_line("No jobs found.")

    def _table(self, views: list[JobView]) -> None:
        head, *lines = text.format_table(HEADERS, [_cells(view) for view in views], right=[4, 6])
        self.print_line(head)
        for line, view in zip(lines, views, strict=True):
            self.print_line(line)
            if view.error:
                self.print_line(f"    {text.printable(view.error)}")
            elif view.unfinished and (
                left := [risk for risk in view.found_risks if risk.effect == UNFINISHED]
            ):
                self.print_line(f"    {text.printable(left[0].message)}")
            elif view.problems:
                first_line = "".join(view.warnings[:1]).partition("\n")[0]
                self.print_line(f"    {view.problems}: {text.printable(first_line)}")


def _cells(view: JobView) -> list[str]:
    status = QUEUED if view.is_pending else view.status
    if view.unfinished:
        status = UNFINISHED
    kind = view.subject.kind
    return [
        str(view.id),
        "preview" if kind in PREVIEWS else kind.name,
        f"{status}, {EXPIRED}" if view.expired_at else status,
        text.printable(view.subject.name) or "-",
        text.format_size(view.size),
        text.format_time(view.created_at),
        text.format_elapsed(view.started_at, view.completed_at),
        text.printable(view.subject.scope.description) if view.subject.scope else "-",
    ]
