"""The sources and initial values of the repair form, which follow from the link that opened it."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.http import Http404, HttpRequest
from django.utils import timezone

from dashboard.repair.forms import BACKUP, TIME, Sources
from jobs.admin.common import formats
from jobs.admin.common.base import current_user, requested_row
from jobs.admin.common.views import USER_ERRORS
from jobs.admin.restores.forms import only_database_id
from jobs.admin.restores.source import MAX_ALTERNATIVES, SourceDisplay
from jobs.catalog.backup_queries import good_backups
from jobs.db.sql import sanitize_text
from jobs.errors import ServiceError
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.models.history import BASE_BACKUPS, Status
from jobs.pitr.recovery.times import parse_time
from jobs.pitr.servers import (
    default_targets,
    name_on_server,
    require_superuser,
    server_covering,
    writable_databases,
)
from jobs.pitr.transactions import Transaction, TransactionId, find_transaction
from jobs.processors.request_limits import inspection_limit
from jobs.repair.order import recorded_order
from jobs.restore.enqueue import require_dump


@dataclass(frozen=True)
class Start:
    """`transaction` is None if it could not be read yet. `notice` is shown above the form."""

    sources: Sources
    initial: dict[str, Any]
    transaction: Transaction | None = None
    notice: str = ""


def read_start(request: HttpRequest) -> Start:
    """Read the query string, which never has row values. Raises `ServiceError` or `Http404`.

    It has `like` (an earlier job), `backup`, `database`, or `server` with `transaction` or with `at` and
    `source_database`. Any `table` and `column` are filled in.
    """
    asked = {name: sanitize_text(request.GET.get(name, "")) for name in request.GET}
    if earlier := requested_row(request, "like", RestoreJob):
        return _like(request, earlier)
    initial = {
        f"{name}s": sanitize_text("\n".join(request.GET.getlist(name))) for name in ("table", "column")
    }
    if "server" not in asked:
        backup = requested_row(request, "backup", BackupJob)
        database = requested_row(request, "database", Database) or (backup.database if backup else None)
        return _of_database(request, database, backup, initial)
    require_superuser(current_user(request))
    server = requested_row(request, "server", PitrServer)
    if server is None:
        raise Http404("There is no such server.")
    if "transaction" in asked:
        return _of_transaction(request, server, asked["transaction"], {})
    name = asked.get("source_database", "")
    initial |= _time_values(name, parse_time(asked["at"]) if asked.get("at") else None)
    return _of_server(server, name, "", initial)


def _like(request: HttpRequest, earlier: RestoreJob) -> Start:
    order = recorded_order(earlier)
    filtered = (earlier.repair or {})["where_columns"]
    lists = {
        "tables": order.selection.tables,
        "columns": order.selection.columns,
        "where": filtered,  # Without values these lines are invalid, so the filter cannot be lost unnoticed.
        "keep_tables": order.policy.keep_tables,
        "keep_columns": order.policy.keep_columns,
    }
    initial = {name: "\n".join(lines) for name, lines in lists.items()} | dict(order.flags)
    initial["database"] = order.database.pk
    if order.server is None:
        start = _of_database(request, order.database, order.backup, initial)
    elif order.transactions:
        start = _of_transaction(request, order.server, order.transactions[0], initial)
    else:
        name = order.source_database
        start = _of_server(order.server, name, "", initial | _time_values(name, order.at))
    notice = "The filter's values are not copied. Add =VALUE to each of its lines." if filtered else ""
    return Start(start.sources, start.initial, start.transaction, notice or start.notice)


def _of_database(
    request: HttpRequest, database: Database | None, backup: BackupJob | None, initial: dict[str, Any]
) -> Start:
    """Offer the newest backups of a database or of the backup's database, and for a superuser a time."""
    if backup is not None:
        require_dump(backup)
        owner_id, name = backup.user_id, backup.database_name
    elif database is not None:
        owner_id, name = database.user_id, database.name
    elif request.GET:
        raise Http404("There is no such database, backup or job.")
    else:
        raise ServiceError("Select the database or the backup whose rows you want to repair.")
    rows = good_backups(BackupJob.objects.filter(user_id=owner_id, database_name=name)).exclude(BASE_BACKUPS)
    newest = rows.defer("log").order_by("-completed_at")[:MAX_ALTERNATIVES]
    backups = [each for each in newest if SourceDisplay(each).format != "plain"]
    backups += [backup] if backup is not None and backup not in backups else []
    server = server_covering(database) if database and current_user(request).is_superuser else None
    if not backups and server is None:
        raise ServiceError(f"{name} has no successful backup in an archive format to repair rows from.")
    targets = Database.objects.filter(user_id=owner_id)
    defaults = _time_values(name_on_server(database) if database else "", None) | {
        "source": TIME if server and not backup else BACKUP,
        "backup": backup.pk if backup else None,
        "database": database.pk if database else only_database_id(targets),
    }
    return Start(Sources(list(targets), backups, server), defaults | initial)


def _of_transaction(request: HttpRequest, server: PitrServer, text: str, initial: dict[str, Any]) -> Start:
    public_id, found = str(TransactionId.parse(text)), None
    # Reading it may need a private key. Submitting the form reports any other error.
    with suppress(*USER_ERRORS), inspection_limit.acquire(current_user(request)):
        found = find_transaction(server, public_id)
    start = _of_server(server, found.database_name if found else "", public_id, initial)
    return Start(start.sources, start.initial, found, start.notice)


def _of_server(server: PitrServer, name: str, transaction: str, initial: dict[str, Any]) -> Start:
    """Preselect the added database that is named `name` on the server.

    The one that was last used successfully is preferred, because the server's own role may only read.
    """
    matching = default_targets(server, name)
    repairs = RestoreJob.objects.filter(database__in=matching, repair__isnull=False, status=Status.COMPLETED)
    used = repairs.order_by("-created_at").values_list("database_id", flat=True).first()
    matching.sort(key=lambda each: each.pk != used)
    # A transaction can be reverted only where it ran, but old rows can go anywhere.
    targets = (matching or writable_databases(server)) if transaction else list(Database.objects.all())
    missing = f"The database {name} has not been added to pgbr. Add it with its owner's credentials first."
    if server.is_standby:
        missing = (
            f"{server.name} is a standby. Select {name} on its primary, or add it and test its connection."
        )
    return Start(
        Sources(targets, [], server, transaction),
        {"database": matching[0].pk if matching else None} | initial,
        notice=missing if name and not matching else "",
    )


def _time_values(source_database: str, at: datetime | None) -> dict[str, Any]:
    # The microseconds matter: a link can name the last one before a column was dropped.
    return {
        "at": formats.to_local_time(at).isoformat(sep=" ") if at else "",
        "timezone": timezone.get_current_timezone_name(),
        "source_database": source_database,
    }
