"""The `declare_lost` command, which declares a storage or a host lost, or reverses that."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.arguments import find_named_storage, require_text
from dashboard.management.base import PgbrCommand, Refused, add_user_option, add_yes_option
from dashboard.management.text import printable
from jobs import lost_storages as declaration
from pgbr.util.text import format_names


class Command(PgbrCommand):
    help = (
        "Declare a storage, or the local storages of a host, lost. pgbr stops using them, and their copies "
        "stop counting. No file or stored key is deleted."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("storage", metavar="STORAGE", nargs="?", help="storage name")
        parser.add_argument("--host", help="select the local storages of this host instead")
        parser.add_argument("--undo", action="store_true", help="use the storage or host again")
        add_user_option(parser)
        add_yes_option(parser)

    def handle(self, **options: Any) -> None:
        if bool(options["storage"]) == bool(options["host"]):
            raise Refused("Give either a storage name or --host.")
        user = self.acting_user(options)
        name = require_text(options["storage"] or options["host"], "The name")
        if options["host"]:
            storages = declaration.storages_on_host(name, user, lost=options["undo"])
        else:
            storages = [find_named_storage(user, name)]
        names = format_names(repr(storage.name) for storage in storages)
        if options["undo"]:
            lines = [f"pgbr uses {names} again.", *declaration.undo_lost(storages, by=user)]
        else:
            found = declaration.consequences(storages, user)
            for line in [*found.losses, *found.effects, declaration.KEPT]:
                self.print_notice(printable(line))
            self.confirm(options, f"pgbr will stop using {names}", name)
            lines = [f"Declared {names} lost.", *declaration.declare_lost(storages, by=user)]
        self.print_lines(map(printable, lines))
