"""The `discover` command, which lists and registers the other databases on a server."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management import text
from dashboard.management.base import Refused, UserCommand, account_options
from jobs.access.roles import Role, require_role
from jobs.connections.conninfo import conninfo_for
from jobs.databases import discovery
from jobs.databases.discovery import DiscoveredDatabase
from jobs.databases.lookup import find_database
from jobs.models import Database
from pgbr.invocation import command
from pgbr.util.text import format_names
from schedules import services
from schedules.auto_discovery import copied_plan, unscheduled_databases

HEADERS = ("DATABASE", "SIZE", "STATUS")


class Command(UserCommand):
    help = "List the databases on a server, and optionally add them."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="a database whose server and credentials are used")
        selection = parser.add_mutually_exclusive_group()
        selection.add_argument("--add", nargs="+", metavar="DATABASE", help="add these databases")
        selection.add_argument("--all", action="store_true", help="add all new databases")
        parser.add_argument(
            "--schedule",
            metavar="NAME",
            help="copy this schedule for each added database whose rows no enabled schedule backs up",
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user = self.acting_user(options)
        database = find_database(user, options["name"])
        found = discovery.discover(database, by=user)
        adds = options["add"] or options["all"]
        template = options["schedule"]
        if not adds and template is None:
            self._list(found, as_json=options["json"])
            return
        names = _names_to_register(found, options) if adds else []
        with transaction.atomic():
            registered = discovery.register_discovered(database, names, by=user) if names else []
            scheduled = "" if template is None else _copy_schedule(database, template, user)
        if adds:
            self._report(registered, as_json=options["json"])
        if scheduled:
            self.print_notice(text.printable(scheduled))
        warn_of_unscheduled(self, database, options)

    def _list(self, found: Sequence[DiscoveredDatabase], *, as_json: bool) -> None:
        if as_json:
            for one in found:
                self.print_json(vars(one))
            return
        self.print_lines(text.format_table(HEADERS, [_cells(one) for one in found], right=[1]))

    def _report(self, registered: Sequence[Database], *, as_json: bool) -> None:
        for row in registered:
            name = conninfo_for(row).dbname
            if as_json:
                self.print_json({"id": str(row.id), "name": row.name, "dbname": name})
            else:
                self.print_line(text.printable(f"Added {name} as {row.name}"))
        if not registered and not as_json:
            self.print_line("Nothing to add: the databases are already added or cannot be used.")


def _copy_schedule(database: Database, name: str, user: User) -> str:
    """Copy a schedule for each database on the server that has none, and return what was done."""
    require_role(user, Role.ADMIN)
    template = services.find(database.user, name)
    rows = unscheduled_databases(database)
    if not rows:
        return "No database needs a schedule."
    for row in rows:
        scope = services.create_unasked(row, copied_plan(template, row), by=user).scope
    copied = f"Copied the schedule {name} for {format_names(row.name for row in rows)}."
    return copied if scope.is_complete else f"{copied} Their backups are {scope.description}."


def warn_of_unscheduled(
    caller: UserCommand, database: Database, options: Mapping[str, Any], template: str = ""
) -> None:
    """Name the added databases on the server of `database` that no schedule backs up."""
    if names := format_names(row.name for row in unscheduled_databases(database)):
        if not template or not services.find(database.user, template).scope.is_full:
            template = "SCHEDULE"
        arguments = shlex.join([database.name, "--schedule", template]) + account_options(options)
        advice = (
            f"To copy a schedule of full backups for each, run `{command('database discover')} {arguments}`."
        )
        caller.print_notice(text.printable(f"No schedule backs up {names}. {advice}"))


def _names_to_register(found: Sequence[DiscoveredDatabase], options: Mapping[str, Any]) -> list[str]:
    """Return the names of the discovered databases that --add or --all selects.

    Raise `Refused` if a named one does not exist or cannot be used.
    """
    if options["all"]:
        return [one.name for one in found if one.free]
    by_name = {one.name: one for one in found}
    for name in options["add"]:
        if name not in by_name:
            raise Refused(
                f'The server has no database "{name}". Available databases: {", ".join(by_name) or "none"}.'
            )
        if by_name[name].reason:
            raise Refused(f'"{name}" cannot be added: {by_name[name].reason}')
    return list(options["add"])


def _cells(one: DiscoveredDatabase) -> list[str]:
    status = f"added as {one.registered_as}" if one.registered_as else one.reason or "-"
    return [text.printable(one.name), text.format_size(one.size), text.printable(status)]
