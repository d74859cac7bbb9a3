"""The `enqueue_base_backup` command, which enqueues a base backup for point-in-time recovery."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from jobs.management.base import JobCommand
from jobs.pitr.base_backup.enqueue import enqueue_base_backup, unfinished_base_backup
from jobs.pitr.servers import find_server


class Command(JobCommand):
    help = "Queue a base backup of a server that has point-in-time recovery, unless one is queued or running."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the name of the server, or of one of its databases, in pgbr")
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        server = find_server(options["name"], user)
        earlier = unfinished_base_backup(server)
        job_id = enqueue_base_backup(server, by=user)
        state = "is already queued or running" if job_id == earlier else "queued"
        self.announce(job_id, user, options, f"Base backup of {server.name} {state}: {job_id}")
