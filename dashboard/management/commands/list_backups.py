"""The `list_backups` command, which lists the newest backups."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User
from django.core.management.base import CommandParser
from django.db.models import Q, QuerySet

from dashboard.management import text
from dashboard.management.arguments import add_database_filter, require_text
from dashboard.management.base import Refused, UserCommand
from jobs import services
from jobs.catalog import trash
from jobs.catalog.backup_queries import damaged_backups
from jobs.catalog.expiry import clean_label
from jobs.catalog.open_alerts import OpenAlerts
from jobs.catalog.search import matching_backups
from jobs.history import listing
from jobs.models import BackupJob, Database, QueuedJob
from jobs.models.history import Status

HEADERS = ("ID", "STATUS", "DATABASE", "LABEL", "SIZE", "CREATED", "KEPT", "SCOPE")
QUEUED = "queued"
MAX_LIMIT = 1_000_000


class Command(UserCommand):
    help = "List the most recent backups, including queued ones."

    def add_arguments(self, parser: CommandParser) -> None:
        add_database_filter(parser, "only backups of this database")
        parser.add_argument("--database", metavar="NAME", help="the same as the argument NAME")
        parser.add_argument("--label", metavar="TEXT", help="only backups with exactly this label")
        parser.add_argument("--status", choices=[QUEUED, *Status.values], help="filter by status")
        parser.add_argument("--pinned", action="store_true", help="only pinned backups")
        parser.add_argument("--trash", action="store_true", help="list the backups in the trash instead")
        parser.add_argument(
            "--limit", type=int, default=50, metavar="N", help="maximum number of backups (default: 50)"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        if not 1 <= options["limit"] <= MAX_LIMIT:
            raise Refused(f"--limit must be from 1 to {MAX_LIMIT:,}.")
        backups = _newest_backups(self.acting_user(options), options)
        alerts = OpenAlerts()
        if options["json"]:
            for backup in backups:
                self.print_json(listing.backup_as_dict(backup, alerts))
        elif backups:
            self._print_table(backups, alerts)
        else:
            self.print_line("No backups found.")

    def _print_table(self, backups: list[BackupJob], alerts: OpenAlerts) -> None:
        listed = BackupJob.objects.filter(id__in=[backup.id for backup in backups])
        damaged = set(damaged_backups(listed).values_list("id", flat=True))
        rows, shown = [], []
        for backup in backups:
            cells = _cells(backup)
            if backup.id in damaged:
                cells[-1] += " (no intact copy)"
            if alert := alerts.of(backup):
                cells[-1] += " (anomaly alert)"
                shown.append(alert)
            rows.append(cells)
        self.print_lines(text.format_table(HEADERS, rows, right=[4]))
        for alert in dict.fromkeys(shown):
            name = text.printable(alert.raised_by.database_name)
            self.print_notice(f"The marked backups of {name} may have missing or wrong data. {alert.advice}")


def _newest_backups(user: User, options: dict[str, Any]) -> list[BackupJob]:
    """Return the matching backups, newest first. Those that have not started are unsaved rows."""
    name = options["name"]
    if options["database"] is not None:
        if name not in (None, options["database"]):
            raise Refused("Two different databases are named. Give either NAME or --database.")
        name = require_text(options["database"], "--database")
    status = Status.PENDING.value if options["status"] == QUEUED else options["status"]
    filters = {"label": options["label"], "pinned": options["pinned"] or None, "in_trash": options["trash"]}
    rows = matching_backups(user, database=name, status=status, **filters)
    queued = _matching_queued_jobs(user, name, status, options)
    limit = options["limit"]
    # Read the queue first, so that a job that starts in between is found in the history.
    found = {job.id: listing.unstarted_backup(job) for job in queued.order_by("-created_at")[:limit]}
    found |= {row.id: row for row in rows.order_by("-created_at")[:limit]}
    return sorted(found.values(), key=lambda backup: backup.created_at, reverse=True)[:limit]


def _matching_queued_jobs(
    user: User, name: str | None, status: str | None, options: dict[str, Any]
) -> QuerySet[QueuedJob]:
    """Return the matching backup jobs that have not started. `name` is that of a database."""
    queued = services.visible_to(user, listing.unstarted_jobs([BackupJob.queue], Status.PENDING))
    if name is not None:
        databases = services.visible_to(user, Database.objects.filter(name=name))
        ids = list(databases.values_list("id", flat=True))
        queued = queued.filter(payload__database_id__in=[str(each) for each in ids])
        if not ids and not services.visible_to(user, BackupJob.objects.filter(database_name=name)).exists():
            services.find_database(user, name)  # Raises the usual error, which lists the known names.
    if options["label"] is not None:
        label = clean_label(options["label"])
        if label:
            queued = queued.filter(payload__label=label)
        else:
            queued = queued.filter(~Q(payload__has_key="label"))
    if options["pinned"]:
        queued = queued.filter(payload__pin=True)
    if options["trash"] or status not in (None, Status.PENDING):
        return QueuedJob.objects.none()
    return queued


def _cells(backup: BackupJob) -> list[str]:
    return [
        str(backup.id),
        QUEUED if backup.status == Status.PENDING else backup.status,
        text.printable(backup.database_name) or "-",
        text.printable(backup.label) or "-",
        text.format_size(backup.size),
        text.format_time(backup.created_at),
        _kept(backup),
        text.printable(backup.scope.description),
    ]


def _kept(backup: BackupJob) -> str:
    if deleted := trash.deletion_time(backup):
        # Retention trashes single copies. Such a backup is listed both with and without --trash.
        what = "in trash" if backup.trashed_at else "a copy is in trash"
        return f"{what} until {text.format_time(deleted)}"
    if backup.pinned:
        return "pinned"
    return f"until {text.format_time(backup.expires_at)}" if backup.expires_at else "-"
