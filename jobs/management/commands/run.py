"""The `run` command, which runs the web server and one worker."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.core.management import call_command

from jobs.management.base import PgbrCommand, Refused
from jobs.management.launcher import exec_launcher, listen_address
from pgbr.postgres.free_port import port_is_free


class Command(PgbrCommand):
    help = (
        "Run the web server and one worker until Ctrl-C. "
        "To use another port, set the environment variable BASE_URL=http://127.0.0.1:8001."
    )

    def handle(self, **_: Any) -> None:
        host, port = listen_address(settings.BASE_URL)
        if not port_is_free(port, host):
            raise Refused(
                f"{host}:{port} is already in use, possibly by another pgbr. "
                f"Stop that process, or choose another port with "
                f"BASE_URL=http://127.0.0.1:{port + 1}"
            )
        call_command("migrate", verbosity=0, interactive=False)
        exec_launcher(settings.BASE_URL, settings.PGBR_HOME if settings.EMBEDDED_DATABASE else None)
