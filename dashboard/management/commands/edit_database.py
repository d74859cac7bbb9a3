"""The `edit_database` command, which changes a database's connection and settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management import ssh_options
from dashboard.management.commands.discover import warn_of_unscheduled
from dashboard.management.database_options import DatabaseCommand, format_facts
from dashboard.management.resource_command import RISK_OPTION, EditCommand
from dashboard.resources.databases import DATABASES
from jobs.connections.conninfo import tunnel_key_line
from jobs.databases import editing


class Command(DatabaseCommand, EditCommand):
    help = "Change a database. A new connection is tested, and nothing is changed if the test fails."
    required = ("url", "url_file", "ssh_key")
    unset_example = "time-limit"

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        self.add_connection_options(parser)
        self.offer(parser, "storage", metavar="NAME")
        self.offer(parser, "accept", **RISK_OPTION)
        self.offer(parser, "protected")
        self.offer(parser, "target_only")
        self.offer(parser, "time_limit_minutes", "--time-limit", metavar="MINUTES")
        self.offer(parser, "bandwidth_limit_mb", "--bandwidth-limit", metavar="MB")
        self.offer(parser, "concurrency_limit")
        discovery = parser.add_argument_group("auto-discovery")
        self.offer(discovery, "discovery.enabled", "--discovery")
        self.offer(discovery, "discovery.include", metavar="PATTERN")
        self.offer(discovery, "discovery.exclude", metavar="PATTERN")
        self.offer(discovery, "discovery.schedule", metavar="NAME")

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        row = DATABASES.find(user, options["name"])
        changes = self.changes(row, self.database_values(given, options), options)
        self.complete_tunnel(row.ssh, changes)
        if changes.get("client_key") == "":
            changes.setdefault("client_certificate", "")  # They can only be removed together.
        facts = None
        with transaction.atomic():
            row = DATABASES.update(row, changes, by=user)
            if changes.keys() & editing.CONNECTION:
                facts = self.test_connection(row, options)
                row.refresh_from_db()
        self.report(row, f"Saved the database {row.name}.", options)
        if template := given.get("discovery.schedule"):
            self.print_notice("Only the databases that auto-discovery adds from now on get this schedule.")
            warn_of_unscheduled(self, row, options, template)
        self.print_lines(format_facts(facts) if facts and not options["json"] else [])
        if options["generate_ssh_key"] and not options["json"]:
            ssh_options.print_generated_key(self, row.ssh, tunnel_key_line(row))
