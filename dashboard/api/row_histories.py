"""The operations that start a row history and return its result."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Literal
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse, JsonResponse
from ninja import Query, Router
from pydantic import BaseModel, Field

from dashboard import idempotency
from dashboard.api.errors import value_of
from dashboard.api.jobs import start_job
from dashboard.api.messages import in_api_terms
from dashboard.api.paging import Page, PageQuery, page_of, read_cursor
from dashboard.api.repairs import in_options
from dashboard.api.requests import caller
from dashboard.api.restores import WRITE_ONLY
from dashboard.api.schemas import Job, RequestBody, Time
from jobs import services
from jobs.errors import ServiceError, as_invalid_value
from jobs.pitr.recovery.latest import resolve_bound
from jobs.requests.build import MAX_KEY_CHARS
from jobs.requests.row_history import history_server, read_query
from jobs.row_history.enqueue import HistoryOrder, check_order, enqueue_history
from jobs.row_history.query import DEFAULT_LIMIT
from jobs.row_history.stored import find_history, view_history
from pgbr.crypto.age import parse_private_keys
from pgbr.postgres.client.errors import PgToolsError

router = Router(tags=["Repairs"])

Kind = Literal["deleted", "updated", "inserted"]


class HistoryOptions(RequestBody):
    search: str = Field(
        default="",
        description="A text that changed or deleted rows contain, in any letter case. It is not a pattern.",
        json_schema_extra=WRITE_ONLY,
    )
    match_underscores: bool = Field(
        default=False, description="A space in `search` also matches an underscore."
    )
    where: list[str] = Field(
        default=[],
        description="Conditions on the row before or after a change, written as in a repair.",
        json_schema_extra=WRITE_ONLY,
    )
    where_new: list[str] = Field(
        default=[], description="Conditions on the row after a change.", json_schema_extra=WRITE_ONLY
    )
    columns: list[str] = Field(default=[], description="Only updates that changed one of these columns.")
    only: list[Kind] = Field(default=[], description="Only these kinds of change.")


class HistoryRequest(RequestBody):
    database: str = Field(description="The name in pgbr of a database with point-in-time recovery.")
    table: str = Field("", description="With `options.search`, the default is all tables.")
    since: str | None = Field(None, description="A time or a day. Default: a day before `until`.")
    until: str | None = Field(None, description="Default: now.")
    limit: int = Field(DEFAULT_LIMIT, description="The maximum number of changes whose values are listed.")
    options: HistoryOptions = Field(default_factory=HistoryOptions)
    private_key: str | None = Field(
        None,
        max_length=MAX_KEY_CHARS,
        description="The key of encrypted WAL. It is erased when the job ends.",
        json_schema_extra=WRITE_ONLY,
    )


class HistoryChange(BaseModel):
    kind: Kind
    key: dict[str, str | None]
    old: dict[str, str | None] | None = Field(description="The changed columns as text. Null for an insert.")
    new: dict[str, str | None] | None
    unread: list[str] = Field(description="The columns whose old or new value could not be read.")
    table: str
    labels: dict[str, str] = Field(description="By column, the row's name or title, and the matching text.")


class HistoryTable(BaseModel):
    name: str
    inserted: int
    updated: int
    deleted: int


class HistoryEntry(BaseModel):
    transaction: str
    time: Time
    counts: dict[str, int] = Field(description="The matching changes by kind, including unlisted ones.")
    changes: list[HistoryChange]
    by_pgbr: bool = Field(description="It was a repair or a table restore, which has Undo instead.")
    reverted_by: str | None = Field(description="The ID of the job that has reverted it, wholly or in part.")
    partly_reverted: bool
    summary: str = Field(description="All that it did, if a search matched only some of its rows.")
    tables: list[HistoryTable] = Field(description="All of its rows, if it has a summary.")
    altered_tables: list[str] = Field(
        description="Those that it truncated, rewrote, dropped or took a column from."
    )


class HistoryGap(BaseModel):
    start: Time
    end: Time
    reason: str
    transaction: str | None = Field(description="A transaction without single rows, such as a TRUNCATE.")
    only_values: bool = Field(description="All transactions are listed, but not all of their rows.")
    tables: list[str] = Field(description="The tables concerned, in a search of all tables.")
    point: str | None = Field(description="The ID of the recovery point that has the missing rows.")


class HistoryPage(Page[HistoryEntry]):
    table: str
    since: Time
    until: Time
    complete: bool = Field(description="If false, `gaps` says what is missing.")
    gaps: list[HistoryGap]
    notes: list[str]
    expires_at: Time


@router.post("/row-histories", response={202: Job}, url_name="start-row-history")
def start_row_history(request: HttpRequest, body: HistoryRequest) -> JsonResponse:
    """Queue a search for changed rows. `warnings` says how much the job downloads."""
    user = caller(request)
    # The check is slow, so it runs outside the transaction that records the idempotency key.
    with in_options(), _with_table_field():
        if idempotency.is_used(request, user):
            return start_job(request, lambda: enqueue_history(_order(user, body), (), by=user))
        order = _order(user, body)
        notices = check_order(order, by=user)
    return start_job(request, partial(enqueue_history, order, notices, by=user), notices)


@router.get("/row-histories/{id}", response=HistoryPage, url_name="get-row-history")
def get_row_history(request: HttpRequest, id: UUID, query: Query[PageQuery]) -> HttpResponse:
    """Return the transactions that a completed job found, newest first. Each view is audited."""
    user, scope = caller(request), f"row history {id}"
    cursor = read_cursor(query, scope)
    result = view_history(find_history(user, id), by=user).as_dict()
    entries = result.pop("entries")
    positions = range(int(cursor[0]) + 1 if cursor else 0, len(entries))
    result |= page_of(positions, query, scope, lambda at: entries[at], lambda at: [at])
    result["notes"] = list(map(in_api_terms, result["notes"]))
    for gap in result["gaps"]:
        gap["reason"] = in_api_terms(gap["reason"])
    # In a `JsonResponse`, the value of a column named "error" would be reworded as one of pgbr's messages.
    return HttpResponse(json.dumps(result), "application/json", headers={"Cache-Control": "no-store"})


@contextmanager
def _with_table_field() -> Iterator[None]:
    """Make errors name the field `table`, where all other requests have `options.tables`."""
    try:
        yield
    except (ServiceError, PgToolsError) as error:
        error.args = (in_api_terms(str(error)).replace("`options.tables", "`table"),)
        raise


def _order(user: User, body: HistoryRequest) -> HistoryOrder:
    with value_of("database"):
        database = services.find_database(user, body.database)
        server = history_server(database, by=user)
    with value_of("private_key"):
        keys = parse_private_keys(body.private_key or "")
    given: dict[str, Any] = body.options.model_dump()
    for name, text in (("since", body.since), ("until", body.until)):
        if text is not None:
            with as_invalid_value(name, ServiceError):
                given[name] = resolve_bound(server, text, is_end=name == "until")
    return HistoryOrder(server, database, read_query(body.table, limit=body.limit, **given), keys)
