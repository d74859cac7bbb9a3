"""The `add_storage` command, which tests and adds a directory or a bucket."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db import transaction

from dashboard.management.base import (
    SettingsCommand,
)
from dashboard.management.storage_options import (
    add_storage_options,
    check_storage,
    read_secret_key,
    storage_values,
)
from dashboard.resources.storages import STORAGES
from jobs.admin.storages.providers import detect_provider
from jobs.management.base import Refused


class Command(SettingsCommand):
    help = "Test a directory or an S3 bucket and add it as a storage. If the test fails, nothing is added."
    resource = STORAGES

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("name", help="the storage's name in pgbr")
        add_storage_options(parser)
        super().add_arguments(parser)

    def run(self, user: User, given: dict[str, Any], options: Mapping[str, Any]) -> None:
        provider = options["provider"]
        if "directory" not in given:
            if not provider and not given.get("endpoint"):
                raise Refused("Pass --directory for a directory, or --provider or --endpoint for a bucket.")
            provider = provider or detect_provider(given["endpoint"])
            for name in ("bucket", "access_key_id"):  # Refuse before prompting for the secret.
                if name not in given:
                    raise Refused(f"{self.flags[name]} is required for a bucket.")
        values = storage_values(self, given, provider) | {"name": options["name"]}
        if provider and "secret_access_key" not in values:
            values["secret_access_key"] = read_secret_key(None)
        with transaction.atomic():
            row = STORAGES.create(values, by=user)
            if not options["no_check"]:
                check_storage(self, row, user)
        tested = "It was not tested." if options["no_check"] else "It can store backups."
        self.report(row, f"Added the storage {row.name}. {tested}", options)
