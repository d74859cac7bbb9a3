"""The `delete_backup` command, which moves a backup to the trash or deletes it permanently."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.backup_command import BackupCommand, describe_backup
from dashboard.management.base import add_yes_option
from dashboard.management.text import format_time, printable
from jobs.catalog import deletion, trash
from jobs.history.listing import backup_as_dict
from jobs.models import BackupJob
from pgbr.invocation import command


class Command(BackupCommand):
    help = (
        "Move a backup to the trash, or delete it permanently. Exit with status 1 if a copy cannot be "
        "deleted yet."
    )
    accepts_latest = False

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument(
            "--permanent",
            action="store_true",
            help="delete the backup and its files now, after confirmation (implied if TRASH_DAYS is 0)",
        )
        add_yes_option(parser)

    def handle(self, **options: Any) -> None:
        user, backup = self.find(options)
        if options["permanent"] or settings.TRASH_DAYS == 0:
            self._delete_permanently(backup, user, options)
            return
        trash.move_to_trash(backup, by=user)
        backup.refresh_from_db()
        if options["json"]:
            self.print_json(backup_as_dict(backup) | {"deleted": False})
        else:
            until = format_time(trash.deletion_time(backup))
            self.print_line(
                f"{describe_backup(backup)} is in the trash until {until}. "
                f"To bring it back, run `{command('backups undelete')} {backup.id}`."
            )

    def _delete_permanently(self, backup: BackupJob, user: User, options: Mapping[str, Any]) -> None:
        self.confirm(options, f"{describe_backup(backup)} will be deleted permanently", backup.database_name)
        values: dict[str, Any] = backup_as_dict(backup) | {"storages": []}
        trash.delete_permanently(backup, by=user, seconds=deletion.ROUND_SECONDS)
        remaining = BackupJob.objects.filter(id=backup.id).first()
        if options["json"]:
            self.print_json((backup_as_dict(remaining) if remaining else values) | {"deleted": not remaining})
        elif remaining is None:
            self.print_line(f"{describe_backup(backup)} was deleted permanently.")
        if remaining is None:
            return
        self.print_notice(
            f"{describe_backup(backup)} stays in the trash until workers can delete every copy."
        )
        for copy in remaining.copies.select_related("storage"):
            reason = copy.error or ("It has an object lock." if copy.locked_until else "Deletion is pending.")
            if copy.storage.lost_at:
                reason = "It is declared lost. The copy's record stays until the storage is back or deleted."
            self.print_notice(f"  {printable(f'{copy.storage.name}: {reason}')}")
        raise SystemExit(1)
