"""The `edit_backup` command, which changes a backup's label or expiry date."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from dashboard.management.backup_command import BackupCommand
from dashboard.management.base import Refused
from jobs.catalog import trash


class Command(BackupCommand):
    help = "Change a backup's label or expiry date."

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument("--label", metavar="TEXT", help="the new label (an empty one removes it)")
        expiry = parser.add_mutually_exclusive_group()
        expiry.add_argument(
            "--expire-days",
            type=int,
            metavar="N",
            help="move the backup to the trash N days after it completed (not N days from now)",
        )
        expiry.add_argument("--no-expiry", action="store_true", help="remove the expiry date")

    def handle(self, **options: Any) -> None:
        changes = {name: options[name] for name in ("label", "expire_days") if options[name] is not None}
        if options["no_expiry"]:
            changes["expire_days"] = None
        if not changes:
            raise Refused("Specify what to change: --label, --expire-days or --no-expiry.")
        user, backup = self.find(options)
        trash.edit_backup(backup, changes, by=user)
        self.report(backup, options, "was updated")
