"""The `run` command, which runs the web server and one worker."""

from __future__ import annotations

import ipaddress
import logging
import os
import signal
import sys
from argparse import ArgumentParser, ArgumentTypeError
from contextlib import suppress
from typing import Any

from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.db.migrations.executor import MigrationExecutor

from dashboard.management.base import PgbrCommand, Refused
from dashboard.management.launcher import exec_launcher, listen_address
from pgbr import env
from pgbr.embedded import server
from pgbr.logs import notice
from pgbr.postgres.servers.free_port import port_is_free


def parse_address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    with suppress(ValueError):
        if 0 < int(port) < 2**16:
            return str(ipaddress.IPv4Address(host)), int(port)
    raise ArgumentTypeError(f"{text!r} is not an IPv4 address with a port, such as 0.0.0.0:8000")


class Command(PgbrCommand):
    help = (
        "Run the web server and one worker until Ctrl-C. "
        "To use another port, set the environment variable BASE_URL=http://127.0.0.1:8001."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument(
            "--bind",
            type=parse_address,
            metavar="ADDRESS:PORT",
            help="listen on this IPv4 address and port",
        )
        parser.add_argument(
            "--stop-database", action="store_true", help="also stop the embedded database on exit"
        )

    def handle(self, *, bind: tuple[str, int] | None, stop_database: bool, **_: Any) -> None:
        home = settings.PGBR_HOME if settings.EMBEDDED_DATABASE else None
        host, port = bind or listen_address(settings.BASE_URL)
        if not port_is_free(port, host):
            setting = f"--bind {host}:{port + 1}" if bind else f"BASE_URL=http://127.0.0.1:{port + 1}"
            raise Refused(
                f"{host}:{port} is already in use, possibly by another pgbr. "
                f"Stop that process, or choose another port with {setting}"
            )
        if stop_database:
            signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
        try:
            _announce_migrations()
            call_command("migrate", verbosity=0, interactive=False)
        except BaseException:
            if home and stop_database:
                server.stop(home)
            raise
        notice("Starting the dashboard and a worker.", logging.INFO)
        base_url = settings.BASE_URL
        if bind and not env.text("BASE_URL"):  # The default would give links to another port.
            base_url = os.environ["BASE_URL"] = f"http://127.0.0.1:{port}"
        exec_launcher(base_url, f"{host}:{port}", home, stop_database=stop_database)


def _announce_migrations() -> None:
    executor = MigrationExecutor(connection)
    if executor.migration_plan(executor.loader.graph.leaf_nodes()):
        verb = "Updating" if executor.loader.applied_migrations else "Creating"
        notice(f"{verb} pgbr's tables. This can take a minute.", logging.INFO)
