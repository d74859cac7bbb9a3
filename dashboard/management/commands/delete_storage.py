"""The `delete_storage` command, which removes an unused storage from pgbr."""

from __future__ import annotations

from dashboard.management.base import (
    DeleteCommand,
)
from dashboard.resources.storages import STORAGES
from jobs.models import Storage
from jobs.models.storage import StorageKind

PLACES: dict[str, str] = {StorageKind.SFTP: "directory", StorageKind.AZURE: "container"}


class Command(DeleteCommand):
    help = "Remove a storage that is unused and holds no backups or uploads. No file is deleted."
    resource = STORAGES

    def consequences(self, row: Storage) -> tuple[str, str]:
        keys = ", and its stored private keys" if row.sealed_keys else ""
        if row.is_local:
            return f"its settings{keys}", "the directory and all files in it"
        place = PLACES.get(row.kind, "bucket")
        return f"its settings and credentials{keys}", f"the {place} and all files in it"
