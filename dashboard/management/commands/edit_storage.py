"""The `edit_storage` command, which changes a storage's settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management.resource_command import EditCommand
from dashboard.management.ssh_options import confirm_host_key
from dashboard.management.storage_options import (
    add_storage_options,
    check_storage,
    print_public_key,
    selected_type,
    storage_values,
)
from dashboard.resources.storages import SECRETS, STORAGES
from jobs.catalog.storage_types.registry import TYPES, type_of

UNTESTED_SETTINGS = {"name", "encrypt_to"}  # These do not affect access to the storage.
NOT_EXTENDED = (
    "pgbr no longer extends the locks in this storage. Each backup loses its protection when its current "
    "lock ends. To extend them again, pass --extend-locks."
)


class Command(EditCommand):
    help = "Change a storage. New access settings are tested, and nothing is changed if the test fails."
    resource = STORAGES
    required = (
        "type",
        *SECRETS,
        *(name for each in TYPES.values() for name in (*each.selected_by, *each.required({}))),
    )
    unset_example = "prefix"

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        add_storage_options(parser)

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        row = STORAGES.find(user, options["name"])
        extended_locks = row.extend_locks
        kind = selected_type(given, options["provider"], row)
        changes = self.changes(row, storage_values(self, given, options, kind), options)
        if kind is not type_of(row):
            changes["type"] = kind.name
        if "ssh" in kind.settings and not changes.get("ssh_host_key", row.ssh_host_key):
            changes["ssh_host_key"] = confirm_host_key(self, changes.get("ssh", row.ssh))
        untested = options["no_check"] or options["generate_ssh_key"]  # The server lacks a new key.
        with transaction.atomic():
            row = STORAGES.update(row, changes, by=user)
            if tested := not untested and bool(changes.keys() - UNTESTED_SETTINGS):
                check_storage(self, row, user, needs_locks=bool(given.get("extend_locks")))
        if extended_locks and not row.extend_locks:
            self.print_notice(f"warning: {NOT_EXTENDED}")
        self.report(
            row, f"Saved the storage {row.name}." + (" It can store backups." if tested else ""), options
        )
        print_public_key(self, row, options)
