"""The operations of point-in-time recovery. All need a superuser's admin token without a database limit."""

import json
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, Literal

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse, JsonResponse
from ninja import Query, Router
from pydantic import Field

from dashboard.api import pitr_schemas as schemas
from dashboard.api.errors import options_in, require_confirmation, value_of
from dashboard.api.jobs import start_job
from dashboard.api.paging import Page, PageQuery, paginate
from dashboard.api.requests import caller
from dashboard.api.resources import ConfirmQuery
from dashboard.api.restores import (
    Check,
    Reviewed,
    StoredSourceRequest,
    check_response,
    choices_in,
    require_one,
    start_checked,
)
from dashboard.api.schemas import Job, RequestBody
from dashboard.api_errors import ApiError
from dashboard.health.pitr_status import status_with_problems
from jobs import services
from jobs.drill.recovery.enqueue import enqueue_pitr_drill
from jobs.errors import Conflict, ServiceError
from jobs.models import Database, PitrServer, RecoveryPoint
from jobs.models.pitr import PointKind
from jobs.pitr.base_backup import withdrawal
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.moved_databases import dismiss_named
from jobs.pitr.points.own_points import user_points
from jobs.pitr.points.recovery_points import point_as_dict
from jobs.pitr.recovery.latest import resolve_bound, resolve_time, store_held_wal
from jobs.pitr.servers import find_server, require_superuser, server_for
from jobs.pitr.setup import enable, grace, preflight
from jobs.pitr.setup.options import PitrSettings, find_allowed_storage, save_recovery_settings
from jobs.pitr.transactions import Transaction, search
from jobs.pitr.wal.large_transactions import LARGE_ROWS, large_transactions
from jobs.pitr.windows import chains_of, is_recoverable
from jobs.requests.approval import check_order
from jobs.requests.build import MAX_KEY_CHARS, build_recovery
from jobs.runtime.request_limits import inspection_limit, interactive_call
from pgbr.crypto.age import parse_private_keys
from schedules.pitr_schedules import enable_pitr, normalize

router = Router(tags=["Point-in-time recovery"])

SERVERS = "/pitr/servers"
SERVER = f"{SERVERS}/{{path:name}}"


class EnableRequest(schemas.PitrChanges):
    model_config = {"json_schema_extra": {"examples": [{"database": "shop", "keep_days": 14}]}}

    database: str = Field(description="A database on the server, whose connection settings are used.")


class DisableRequest(RequestBody):
    confirm: str | None = Field(None, description="The server's name.")
    slot_dropped: bool = Field(False, description="You have dropped the slot, or the server is gone.")


class BaseBackupRequest(RequestBody):
    incremental: bool = Field(False, description="Take an incremental one if the server allows that.")


class PointsQuery(PageQuery):
    kind: Literal[tuple(PointKind.values)] | None = None  # type: ignore[valid-type]
    database: str | None = Field(None, description="The database's name on the server.")


class TransactionSearch(RequestBody):
    model_config = {"json_schema_extra": {"examples": [{"table": "orders", "since": "2 hours ago"}]}}

    since: str | None = Field(
        None, description="A time or a day (default zone: UTC). Default: at most a day ago."
    )
    until: str | None = Field(None, description="A time. Default: now.")
    table: str = Field("", description="Only changes to this table, as `name` or `schema.name`.")
    min_rows: int = Field(
        1,
        ge=1,
        description=f"Without `table`, {LARGE_ROWS} or more lists large transactions and reads no WAL.",
    )
    only: list[Literal["deleted", "updated", "inserted"]] = Field(
        [], max_length=3, description="Only transactions that made one of these kinds of change."
    )
    fold: bool = Field(False, description="Return each run of similar transactions as one item.")
    limit: int = Field(search.DEFAULT_LIMIT, ge=1, le=1000, description="The maximum number of items.")
    private_key: str | None = Field(None, max_length=MAX_KEY_CHARS, description="The key of encrypted WAL.")


class RecoveryRequest(StoredSourceRequest):
    model_config = {
        "json_schema_extra": {
            "examples": [{"server": "shop", "at": "10 minutes ago", "into": "shop", "target_name": "copy"}]
        }
    }

    server: str = Field(description="The name of the server, or of any database on it.")
    at: str | None = Field(
        None, description="Recover every commit up to this time (default zone: UTC), or `latest` for all."
    )
    before: str | None = Field(None, description="The ID of a recovery point, instead of `at`.")
    source_database: str | None = Field(
        None, description="The database to take from the server. Default: that of `before`, else of `server`."
    )


@router.get(SERVERS, response=Page[schemas.PitrServer], url_name="list-pitr-servers")
def list_pitr_servers(request: HttpRequest, query: Query[PageQuery]) -> JsonResponse:
    """List the servers with point-in-time recovery, including disabled ones, by name."""
    require_superuser(caller(request))
    return JsonResponse(paginate(PitrServer.objects.all(), query, status_with_problems))


@router.post(SERVERS, response={201: schemas.PitrServer}, url_name="enable-pitr")
def enable_server(request: HttpRequest, body: EnableRequest) -> JsonResponse:
    """Run the pre-flight check, create the replication slot, and queue the first base backup."""
    database, settings = _read_enable_request(request, body)
    if (known := server_for(database)) and known.enabled:
        raise Conflict(
            f"Point-in-time recovery is already enabled for the server {known.name!r}. Use PATCH to change "
            "its settings."
        )
    try:
        server = enable_pitr(database, settings, by=caller(request), accept=body.accept)
    except preflight.PreflightFailed as error:
        raise ApiError(409, "preflight_failed", str(error)) from error
    return JsonResponse(status_with_problems(server), status=201)


@router.post("/pitr/check", response=schemas.PitrCheck, url_name="check-pitr")
def check_pitr(request: HttpRequest, body: EnableRequest) -> JsonResponse:
    """Run the pre-flight check for enabling point-in-time recovery, and change nothing."""
    database, settings = _read_enable_request(request, body)
    with inspection_limit.acquire(caller(request)):
        found = preflight.check(database, settings)
    findings = [vars(each) for each in found]
    return JsonResponse({"stops": any(each.level == "stop" for each in found), "findings": findings})


@router.get(SERVER, response=schemas.PitrServer, url_name="get-pitr-server")
def get_pitr_server(request: HttpRequest, name: str) -> JsonResponse:
    """Return the settings, windows, lag and problems. `name` may also be that of a database on the server."""
    return JsonResponse(status_with_problems(find_server(name, caller(request))))


@router.patch(SERVER, response=schemas.PitrServer, url_name="update-pitr-server")
def update_pitr_server(request: HttpRequest, name: str, body: schemas.PitrUpdate) -> JsonResponse:
    """Change only the given settings. Of a disabled server, only `recovery_settings` can be changed."""
    user = caller(request)
    server = find_server(name, user)
    if body.model_fields_set - {"confirm"} == {"recovery_settings"}:
        server = save_recovery_settings(server, body.recovery_settings, by=user)
        return JsonResponse(status_with_problems(server))
    if not server.enabled or server.database is None:
        raise Conflict(f"Point-in-time recovery is disabled for {server.name!r}. Enable it first.")
    settings = _with_changes(PitrSettings.of(server), request)
    if body.delete_now:
        grace.require_confirmation(server, settings, body.confirm)
    if settings.keep_days < server.keep_days:
        losses = grace.pending_deletions(server, settings)
        effect = " ".join(losses) or "A shorter retention deletes the oldest base backups and WAL."
        require_confirmation(body.confirm, server.name, effect)
    saved = enable_pitr(server.database, settings, by=user, delete_now=body.delete_now, confirm=body.confirm)
    return JsonResponse(status_with_problems(saved))


@router.delete(SERVER, response={204: None}, url_name="delete-pitr-server")
def delete_pitr_server(request: HttpRequest, name: str, query: Query[ConfirmQuery]) -> HttpResponse:
    """Permanently delete a disabled server's base backups and WAL. A worker finishes a long deletion."""
    server = find_server(name, caller(request))
    require_confirmation(query.confirm, server.name, "The server's base backups and WAL are deleted.")
    enable.forget(server, by=caller(request))
    return HttpResponse(status=204)


@router.post(f"{SERVER}/disable", response=schemas.DisabledPitrServer, url_name="disable-pitr")
def disable_pitr(request: HttpRequest, name: str, body: DisableRequest) -> JsonResponse:
    """Stop streaming and drop the slot. What is stored stays recoverable.

    For a database that has moved away, dismiss the alert. Unless a server has its name, return its old one.
    """
    is_plain = body.confirm == name and not body.slot_dropped
    left = dismiss_named(name, by=caller(request)) if is_plain else None
    if left and not PitrServer.objects.filter(name=name).exists():
        return JsonResponse(status_with_problems(left) | {"drop_slot_sql": None})
    server = find_server(name, caller(request))
    require_confirmation(body.confirm, server.name, "Later changes on the server cannot be recovered.")
    sql = enable.disable(server, by=caller(request), slot_dropped=body.slot_dropped)
    return JsonResponse(status_with_problems(server) | {"drop_slot_sql": sql or None})


@router.get(
    f"{SERVER}/points", response=Page[schemas.RecoveryPoint], url_name="list-recovery-points", by_alias=True
)
def list_recovery_points(request: HttpRequest, name: str, query: Query[PointsQuery]) -> JsonResponse:
    """List the server's DROP TABLE, TRUNCATE and DROP DATABASE statements, newest first."""
    server = find_server(name, caller(request))
    store_held_wal(server)
    wanted = {"kind": query.kind, "database_name": query.database}
    filters = {column: value for column, value in wanted.items() if value is not None}
    chains = chains_of(server)

    def describe(point: RecoveryPoint) -> dict[str, Any]:
        return point_as_dict(point) | {"recoverable": is_recoverable(chains, point)}

    points = user_points(server).filter(**filters)
    return JsonResponse(paginate(points, query, describe, ("-time", "id")))


@router.get(f"{SERVER}/transactions", response=Page[schemas.Transaction], url_name="list-transactions")
def list_transactions(request: HttpRequest, name: str, query: Query[PageQuery]) -> JsonResponse:
    """List the server's large transactions and dropped columns, newest first."""
    rows = large_transactions(find_server(name, caller(request)))
    return JsonResponse(
        paginate(rows, query, lambda row: Transaction.from_row(row).as_dict(), ("-time", "id"))
    )


@router.post(
    f"{SERVER}/transactions/search", response=schemas.FoundTransactions, url_name="search-transactions"
)
def search_transactions(request: HttpRequest, name: str, body: TransactionSearch) -> JsonResponse:
    """Search the stored WAL for transactions of any size, and change nothing. This takes up to a minute."""
    server = find_server(name, caller(request))

    def read_time(field: str, text: str | None) -> datetime | None:
        with value_of(field, ServiceError):
            return None if text is None else resolve_bound(server, text, is_end=field == "until")

    with value_of("private_key"):
        keys = parse_private_keys(body.private_key or "")
    since, until = read_time("since", body.since), read_time("until", body.until)
    query = search.Query(since, until, body.table, body.min_rows, body.limit, keys, body.only, body.fold)
    with interactive_call(caller(request), "The search") as control:
        found = search.list_transactions(server, query, control)
    items = [each.as_dict() for each in found.runs]
    return JsonResponse({"items": items, "complete": not found.has_more, "notices": found.notices})


@router.post(f"{SERVER}/base-backups", response={202: Job}, url_name="start-base-backup")
def start_base_backup(request: HttpRequest, name: str, body: BaseBackupRequest) -> JsonResponse:
    """Queue a base backup, or return the one that is queued or running."""
    user = caller(request)
    return start_job(
        request, lambda: enqueue_base_backup(find_server(name, user), by=user, incremental=body.incremental)
    )


@router.post(f"{SERVER}/resume-incrementals", response=schemas.PitrServer, url_name="resume-incrementals")
def resume_incrementals(request: HttpRequest, name: str) -> JsonResponse:
    """Take incremental base backups again after a drill stopped them. The wrong chain stays out of use."""
    server = find_server(name, caller(request))
    withdrawal.resume_incrementals(server, by=caller(request))
    return JsonResponse(status_with_problems(server))


@router.post(f"{SERVER}/drills", response={202: Job}, url_name="start-pitr-drill")
def start_pitr_drill(request: HttpRequest, name: str) -> JsonResponse:
    """Queue a recovery drill, or return the one that is queued or running."""
    user = caller(request)
    return start_job(request, lambda: enqueue_pitr_drill(find_server(name, user), by=user))


@router.post("/recoveries/check", response=Check, url_name="check-recovery")
def check_recovery(request: HttpRequest, body: RecoveryRequest) -> JsonResponse:
    """Check the window and the target of a recovery, and change nothing."""
    return check_response(*_check_recovery(caller(request), body))


@router.post("/recoveries", response={202: Job}, url_name="start-recovery")
def start_recovery(request: HttpRequest, body: RecoveryRequest) -> JsonResponse:
    """Run the pre-flight check, and queue a recovery. The check's warnings are in `warnings`."""
    return start_checked(request, body.confirm, partial(_check_recovery, caller(request), body))


def _read_enable_request(request: HttpRequest, body: EnableRequest) -> tuple[Database, PitrSettings]:
    require_superuser(caller(request))
    with value_of("database"):
        database = services.find_database(caller(request), body.database)
    return database, _with_changes(PitrSettings.defaults_for(server_for(database)), request)


def _with_changes(settings: PitrSettings, request: HttpRequest) -> PitrSettings:
    user = caller(request)
    given = {name: value for name, value in json.loads(request.body).items() if name in vars(settings)}
    if given.get("storage") is not None:
        given["storage"] = find_allowed_storage(given["storage"], user)
    if "second_storage" in given:
        name = given["second_storage"]
        given["second_storage"] = find_allowed_storage(name, user, "second_storage") if name else None
    changed = normalize(replace(settings, **given))
    changed.validate()
    return changed


def _check_recovery(user: User, body: RecoveryRequest) -> Reviewed:
    with value_of("server"):
        server = find_server(body.server, user)
    with value_of("into"):
        into = services.find_database(user, body.into)
    require_one(body, "at", "before")
    with value_of("at", ServiceError):
        moment = None if body.at is None else resolve_time(server, body.at)
    with value_of("private_key"):
        keys = parse_private_keys(body.private_key or "")
    notes: list[str] = []
    with options_in("options"):
        order = build_recovery(
            server,
            into,
            choices_in(body, keys),
            named=body.server,
            source_database=body.source_database,
            moment=moment,
            before=body.before,
            by=user,
            notify=notes.append,
        )
        return check_order(order, by=user).accepting(body.accept), notes
