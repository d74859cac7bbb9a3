"""The `drill_pitr` command, which enqueues a test of a server's point-in-time recovery."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.base import JobCommand
from jobs.drill.recovery.enqueue import enqueue_pitr_drill
from jobs.pitr.servers import find_server


class Command(JobCommand):
    help = (
        "Recover a server to its latest point in a temporary instance, and read every database. Also compare "
        "its newest incremental base backup with a replay of the WAL."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", metavar="NAME", help="a server, or any database on it")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        server = find_server(options["name"], user)
        job_id = enqueue_pitr_drill(server, by=user)
        self.announce(job_id, user, options, f"Recovery drill of {server.name} queued: {job_id}")
