"""The sources and initial values of the repair form, which follow from the link that opened it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from django.http import Http404, HttpRequest
from django.utils import timezone

from dashboard.pages.common.base import current_user, requested_row, visible_row
from dashboard.pages.common.views import USER_ERRORS
from dashboard.pages.pitr.time_form import typed_time
from dashboard.pages.repair.forms import BACKUP, TIME, Sources
from dashboard.pages.restore.forms import only_database_id
from dashboard.pages.restore.source import MAX_ALTERNATIVES, SourceDisplay
from jobs.alarms.incidents import without_migrations
from jobs.catalog.backup_queries import good_backups
from jobs.errors import ServiceError
from jobs.kinds import PREVIEWS, REPAIRS
from jobs.metadata.sql import sanitize_text
from jobs.models import BackupJob, Database, PitrServer, RecoveryPoint, RestoreJob
from jobs.models.history import BASE_BACKUPS, Status
from jobs.pitr.points.recovery_points import find_point, tables_at
from jobs.pitr.servers import (
    default_targets,
    name_on_server,
    require_superuser,
    server_covering,
    writable_databases,
)
from jobs.pitr.transactions import Transaction, find_transaction
from jobs.repair.engine.planning.policy import CHOICES
from jobs.repair.keys.truncations import first_undone_point
from jobs.repair.orders.order import recorded_order
from jobs.repair.orders.source import NOW, OldState, Period, Source, State, Transactions
from jobs.requests.repair import parse_transactions
from jobs.restore.enqueue import require_dump
from jobs.runtime.request_limits import inspection_limit
from jobs.times import parse_time
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.postgres.options import MAX_LIST_ITEMS


@dataclass(frozen=True)
class Start:
    """`transaction` is the first one, or None if it could not be read yet. `notice` is above the form."""

    sources: Sources
    initial: dict[str, Any]
    transaction: Transaction | None = None
    notice: str = ""


def read_start(request: HttpRequest) -> Start:
    """Read the query string, which never has row values. Raises `ServiceError` or `Http404`.

    It has `like` (an earlier job), `backup`, `database`, or `server` with `transaction`, with `before` (a
    recovery point) or with `at` and `source_database`. Any `table`, `column`, `until` ("now" or a backup) and
    `until_at` (a time) are filled in. `server` and `transaction` may be posted instead, because many IDs do
    not fit in a URL. `after` is a recovery that has removed the rows to bring back.
    """
    if "server" in request.POST:
        server = _find_server(request, request.POST.get("server", ""))
        return _of_transactions(request, server, request.POST.getlist("transaction"), {})
    if earlier := requested_row(request, "like", RestoreJob):
        return _like(request, earlier)
    if recovery := requested_row(request, "after", RestoreJob):
        return _of_later_rows(request, recovery)
    start = _of_link(request)
    if request.GET.get("until_at"):
        return _with_end(start, State(at=parse_time(sanitize_text(request.GET["until_at"]))))
    if not request.GET.get("until"):
        return start
    if request.GET["until"] == NOW:
        return _with_end(start, State())
    later = requested_row(request, "until", BackupJob)
    if later is None:
        raise Http404("There is no such backup.")
    require_dump(later)
    return _with_end(start, State(later))


def _of_later_rows(request: HttpRequest, recovery: RestoreJob) -> Start:
    require_superuser(current_user(request))
    point = first_undone_point(recovery)
    if point is None:
        raise ServiceError(f"Job {recovery.id} is not a recovery to before a drop or a truncation.")
    tables = recovery.recovery_record.replaced_tables
    if tables is None or len(tables) > MAX_LIST_ITEMS:
        tables = recovery.flags.get("tables") or ["*.*"]
    if not tables:
        raise ServiceError(f"The tables of job {recovery.id} were missing, so they had no later rows.")
    initial = _time_values(point.database_name, recovery.started_at)
    initial["tables"] = "\n".join(tables)
    if recovery.flags.get("tables"):  # Their other rows are the recovered ones, which must not change.
        initial["only"] = ["deleted"]
    initial["database"] = recovery.database_id
    return _with_end(_of_server(point.server, point.database_name, initial), State())


def _of_link(request: HttpRequest) -> Start:
    asked = {name: sanitize_text(request.GET.get(name, "")) for name in request.GET}
    initial = {
        f"{name}s": sanitize_text("\n".join(request.GET.getlist(name))) for name in ("table", "column")
    }
    if "server" not in asked:
        backup = requested_row(request, "backup", BackupJob)
        database = requested_row(request, "database", Database) or (backup.database if backup else None)
        start = _of_database(request, database, backup, initial)
        if "before" not in asked:
            return start
        if start.sources.server is None:
            raise Http404("There is no such recovery point.")
        point = find_point(start.sources.server, asked["before"])
        return _of_point(point, point.database_name, initial | {"database": start.initial["database"]})
    server = _find_server(request, asked["server"])
    if "transaction" in asked:
        return _of_transactions(request, server, request.GET.getlist("transaction"), {})
    name = asked.get("source_database", "")
    if "before" in asked:
        point = find_point(server, asked["before"])
        return _of_point(point, name or point.database_name, initial)
    initial |= _time_values(name, parse_time(asked["at"]) if asked.get("at") else None)
    return _of_server(server, name, initial)


def _find_server(request: HttpRequest, server_id: str) -> PitrServer:
    require_superuser(current_user(request))
    server = visible_row(request, PitrServer.objects.all(), server_id)
    if server is None:
        raise Http404("There is no such server.")
    return server


def _like(request: HttpRequest, earlier: RestoreJob) -> Start:
    order = recorded_order(earlier)
    recorded = {**earlier.repair_record.options, **order.policy.as_dict()}
    lists = {
        "tables": order.selection.tables,
        "columns": order.selection.columns,
        # Without values these lines are invalid, so a filter cannot be lost unnoticed.
        "where": recorded["where_columns"],
        "where_new": recorded.get("where_new_columns", ()),
    }
    initial: dict[str, Any] = {name: "\n".join(lines) for name, lines in lists.items()}
    for name, choice in CHOICES.items():
        initial[name] = recorded[name] if choice.is_switch else "\n".join(recorded[name])
    initial |= {**order.flags, "database": order.database.pk, "only": list(order.selection.only)}
    initial["exact_values"] = order.selection.exact_values
    start = _of_source(request, order.database, order.source, initial)
    if isinstance(order.source, Period):
        start = _with_end(start, order.source.end)
    if lists["where"] or lists["where_new"]:
        start = replace(start, notice="The filter's values are not copied. Add =VALUE to each of its lines.")
    if order.added_selections:
        notice = "That job narrowed an earlier preview. This form has only the earlier preview's selection."
        start = replace(start, notice=f"{notice} {start.notice}")
    return replace(start, sources=replace(start.sources, groups=order.policy.groups))


def _of_source(request: HttpRequest, database: Database, source: Source, initial: dict[str, Any]) -> Start:
    if isinstance(source, Transactions):
        return _of_transactions(request, source.server, list(map(str, source.ids)), initial)
    assert isinstance(source, OldState)  # noqa: S101  # There is no other kind.
    name, state = source.database_name, source.start
    if state.point:
        return _of_point(state.point, name, initial)
    if source.server and not state.backup:
        return _of_server(source.server, name, initial | _time_values(name, state.at))
    start = _of_database(request, database, state.backup, initial)
    # A period ends at a time on its own server, even if that no longer covers the target.
    return replace(start, sources=replace(start.sources, server=source.server or start.sources.server))


def _with_end(start: Start, until: State) -> Start:
    """Preselect the end of a period."""
    end = {"until": NOW}
    if until.backup:
        end = {"until": str(until.backup.pk)}
    elif until.at:
        end = {"until": TIME, "until_at": typed_time(until.at)}
    sources = replace(start.sources, later_backup=until.backup)
    return replace(start, sources=sources, initial=start.initial | end)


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
    if backup is not None and backup not in backups:
        backups.append(backup)
    server = None
    if database and current_user(request).is_superuser:
        server = server_covering(database)
    if not backups and server is None:
        raise ServiceError(f"{name} has no successful backup in an archive format to repair rows from.")
    targets = Database.objects.filter(user_id=owner_id)
    if database:
        defaults = _time_values(name_on_server(database), None)
        defaults["database"] = database.pk
    else:
        defaults = _time_values("", None)
        defaults["database"] = only_database_id(targets)
    defaults["source"] = TIME if server and not backup else BACKUP
    defaults["backup"] = backup.pk if backup else None
    return Start(Sources(list(targets), backups, server), defaults | initial)


def _of_transactions(
    request: HttpRequest, server: PitrServer, texts: Sequence[str], initial: dict[str, Any]
) -> Start:
    if not texts:
        raise ServiceError("Select at least one transaction to revert.")
    ids, first = tuple(map(str, parse_transactions(texts))), None
    # Reading it may need a private key. Submitting the form reports any other error.
    with suppress(*USER_ERRORS), inspection_limit.acquire(current_user(request)):
        first = find_transaction(server, ids[0])
    start = _of_server(server, first.database_name if first else "", initial, ids)
    return replace(start, transaction=first)


def _of_point(point: RecoveryPoint, name: str, initial: dict[str, Any]) -> Start:
    """Start just before a recovery point in the database `name`, by default with the tables that it hit."""
    hit = without_migrations(tables_at(point))
    tables = initial["tables"] or "\n".join(name_pattern(*table) for table in hit)
    start = _of_server(point.server, name, initial | {"tables": tables, "source_database": name})
    return replace(start, sources=replace(start.sources, point=point))


def _of_server(
    server: PitrServer, name: str, initial: dict[str, Any], transactions: tuple[str, ...] = ()
) -> Start:
    """Preselect the added database that is named `name` on the server.

    The one that was last used successfully is preferred, because the server's own role may only read.
    """
    matching = default_targets(server, name)
    repairs = RestoreJob.objects.filter(
        database__in=matching, kind__in=(*REPAIRS, *PREVIEWS), status=Status.COMPLETED
    )
    used = repairs.order_by("-created_at").values_list("database_id", flat=True).first()
    matching.sort(key=lambda each: each.pk != used)
    # A transaction can be reverted only where it ran, but old rows can go anywhere.
    targets = (matching or writable_databases(server)) if transactions else list(Database.objects.all())
    missing = f"The database {name} has not been added to pgbr. Add it with its owner's credentials first."
    if server.is_standby:
        missing = (
            f"{server.name} is a standby. Select {name} on its primary, or add it and test its connection."
        )
    return Start(
        Sources(targets, [], server, transactions),
        {"database": matching[0].pk if matching else None} | initial,
        notice=missing if name and not matching else "",
    )


def _time_values(source_database: str, at: datetime | None) -> dict[str, Any]:
    return {
        "at": typed_time(at),
        "timezone": timezone.get_current_timezone_name(),
        "source_database": source_database,
    }
