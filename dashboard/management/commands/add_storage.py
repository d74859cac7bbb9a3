"""The `add_storage` command, which tests and adds a storage."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management.base import Refused
from dashboard.management.resource_command import SettingsCommand
from dashboard.management.ssh_options import confirm_host_key
from dashboard.management.storage_options import (
    add_storage_options,
    check_storage,
    print_public_key,
    read_secret_setting,
    selected_type,
    storage_values,
)
from dashboard.resources.storages import STORAGES
from jobs.models import Storage
from pgbr.storage.s3.providers import detect_provider


class Command(SettingsCommand):
    help = "Test a directory, bucket, SFTP server or Azure container, and add it as a storage if it works."
    resource = STORAGES

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the storage's name in pgbr")
        add_storage_options(parser)
        super().add_arguments(parser)

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        kind = selected_type(given, options["provider"], Storage())
        if kind.has_providers and not options["provider"]:
            options = {**options, "provider": _default_provider(given)}
        for name in kind.required(given):  # Refuse before prompting for the secret.
            if name not in given:
                raise Refused(f"{self.flags[name]} is required for {kind.noun}.")
        values = storage_values(self, given, options, kind) | {"name": options["name"], "type": kind.name}
        secret = kind.secrets[0] if len(kind.secrets) == 1 else ""
        if secret and secret not in values and not values.get("instance_credentials"):
            values[secret] = read_secret_setting(self, secret, None)
        if "ssh" in values and not values.keys() & {"ssh_key", "ssh_password"}:
            raise Refused(
                "Pass --generate-ssh-key, --ssh-key-file or --ssh-password-file for an SFTP server."
            )
        if "ssh" in values and "ssh_host_key" not in values:
            values["ssh_host_key"] = confirm_host_key(self, values["ssh"])
        untested = options["no_check"] or options["generate_ssh_key"]  # The server lacks a new key.
        with transaction.atomic():
            row = STORAGES.create(values, by=user)
            if not untested:
                check_storage(self, row, user, needs_locks=row.extend_locks)
        tested = "It was not tested." if untested else "It can store backups."
        self.report(row, f"Added the storage {row.name}. {tested}", options)
        print_public_key(self, row, options)


def _default_provider(given: Mapping[str, Any]) -> str:
    if not given.get("endpoint") and not given.get("instance_credentials"):
        raise Refused(
            "Pass --directory for a directory, or --provider or --endpoint for a bucket. For SFTP pass "
            "--ssh, and for Azure --container."
        )
    return detect_provider(given.get("endpoint", ""))
