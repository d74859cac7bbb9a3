"""The `delete_database` command, which removes a database from pgbr."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.resource_command import RISK_OPTION, DeleteCommand
from dashboard.resources.databases import DATABASES
from jobs.models import BackupJob, Database
from jobs.models.api import ApiToken
from jobs.models.history import Status
from jobs.pitr.setup.connection_changes import removal_effect
from pgbr.util.text import format_names, pluralize
from schedules.models import Schedule


class Command(DeleteCommand):
    help = "Remove a database and its schedules from pgbr. Its backups and the database itself are kept."
    resource = DATABASES

    def add_arguments(self, parser: CommandParser) -> None:
        meaning = "The risk `undo-lost` accepts that data which is kept for Undo stays on the server."
        parser.add_argument("--accept", default=[], help=meaning, **RISK_OPTION)
        super().add_arguments(parser)

    def delete(self, row: Database, user: User, options: Mapping[str, Any]) -> None:
        DATABASES.delete(row, by=user, accept=options["accept"])

    def consequences(self, row: Database) -> tuple[str, str]:
        removed = "the saved connection, certificates and limits"
        schedules = Schedule.objects.filter(database=row).order_by("name")
        names = list(schedules.values_list("name", flat=True))
        if names:
            removed += f", and {pluralize(len(names), 'schedule')} ({format_names(names)})"
        tokens = ApiToken.objects.filter(database_ids__contains=[row.pk], revoked_at=None)
        if names := list(tokens.values_list("name", flat=True)):
            count = pluralize(len(names), "API token")
            removed += f", and access for {count} limited to it ({format_names(names)})"
        if pitr := removal_effect(row):
            removed += f", and {pitr}"
        backups = BackupJob.objects.filter(database=row, status=Status.COMPLETED, trashed_at=None).count()
        return removed, f"its {pluralize(backups, 'backup')} and the database on the PostgreSQL server"
