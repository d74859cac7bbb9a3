"""The `runworker` command, which runs a worker."""

from __future__ import annotations

import sys
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser, OutputWrapper

from dashboard.management.repeated_options import RepeatCheckingCommand
from dashboard.wiring.worker import create_worker
from jobs.models.base import Queue
from pgbr import logs
from pgbr.system_checks import CONFIGURATION


class JsonErrors(OutputWrapper):
    """Writes a command's errors and the results of system checks as lines of the JSON log."""

    def write(self, msg: str = "", *_: Any, **__: Any) -> None:  # type: ignore[override]
        logs.notice(msg)


class Command(RepeatCheckingCommand):
    help = "Run a worker that processes queued jobs until SIGTERM or SIGINT."
    requires_system_checks = (CONFIGURATION,)

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--queue",
            action="append",
            choices=Queue.values,
            help="process only this queue (repeatable); WAL is streamed with the backup queue",
        )
        parser.add_argument(
            "--concurrency",
            type=int,
            default=settings.WORKER_CONCURRENCY,
            metavar="N",
            help="concurrent jobs per queue (default: WORKER_CONCURRENCY)",
        )
        parser.add_argument("--drain", action="store_true", help="exit after all due jobs have finished")

    def execute(self, *args: Any, **options: Any) -> Any:
        if logs.is_json():
            self.stderr = JsonErrors(sys.stderr)
        return super().execute(*args, **options)

    def handle(self, **options: Any) -> None:
        if options["concurrency"] < 1:
            self.stderr.write("--concurrency must be at least 1.")
            sys.exit(2)
        queues = list(dict.fromkeys(options["queue"] or Queue.values))
        sys.exit(create_worker(queues, options["concurrency"], drain=options["drain"]).run())
