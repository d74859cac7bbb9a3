"""The `embedded_db` command, which starts, stops, inspects and upgrades the embedded server."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError, CommandParser

from jobs.host.programs import ensure_server_programs
from jobs.queue import metadata_restore
from pgbr.embedded import server, upgrade
from pgbr.embedded.home import Connection
from pgbr.postgres.os_user import LocalServerError


class Command(BaseCommand):
    help = (
        "The PostgreSQL that pgbr runs for itself when there is no DATABASE_URL: where it lies, start, stop."
    )
    requires_system_checks: list[str] = []

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "action",
            choices=["start", "stop", "status", "url", "upgrade"],
            help="start or stop it, say where it lies and whether it runs, start it and print its URL (which "
            "holds the password), or move its data to the newest PostgreSQL here, by dump and restore",
        )
        parser.add_argument("--json", action="store_true", help="print the state as one line of JSON")

    def handle(self, *, action: str, **options: Any) -> None:
        try:
            self._act(action, options["json"])
        except LocalServerError as error:
            raise CommandError(str(error)) from error

    def _act(self, action: str, as_json: bool) -> None:
        home = settings.PGBR_HOME
        if action in ("start", "url", "upgrade") and not settings.EMBEDDED_DATABASE:
            raise CommandError("DATABASE_URL is set, so pgbr uses that server and runs none of its own.")
        if action == "stop":
            server.stop(home)
        elif action == "upgrade":
            self._upgrade()
        elif action != "status":
            url = server.ensure(home).url
            if action == "url":
                self.stdout.write(json.dumps({"url": url}) if as_json else url)
                return
        state = server.status(home)
        self.stdout.write(json.dumps(asdict(state)) if as_json else state.describe())

    def _upgrade(self) -> None:
        result = upgrade.upgrade(settings.PGBR_HOME, ensure_server_programs, _mark_as_original)
        if result is None:
            self.stderr.write("Its data are of the newest PostgreSQL that is here already.")
            return
        self.stderr.write(
            f"Upgraded from PostgreSQL {result.old} to {result.new}. The old data are kept in "
            f"{result.old_data}: remove them once all is well."
        )


def _mark_as_original(database: Connection) -> None:
    metadata_restore.mark_as_original(**asdict(database))
