"""The operations that start repairs and their previews, and that return sample rows."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Literal
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field, create_model

from dashboard.api.errors import value_of
from dashboard.api.requests import caller
from dashboard.api.restores import WRITE_ONLY, Reviewed, backup_in, require_one, start_checked
from dashboard.api.schemas import Accept, Job, RequestBody, Time, options_schema
from jobs import services
from jobs.catalog.latest import LATEST_PREFIX
from jobs.errors import InvalidValue
from jobs.models import BackupJob, PitrServer
from jobs.pitr.recovery.latest import resolve_time
from jobs.pitr.servers import find_server
from jobs.repair.checks.permissions import download_skipped, find_repair, view_row_list, view_rows
from jobs.repair.engine.model.row_list import MAX_LISTED_ROWS, ListedRow
from jobs.repair.orders.order import REPAIR_FIELDS
from jobs.requests import repair
from jobs.requests.approval import check_order
from jobs.requests.build import MAX_KEY_CHARS
from jobs.requests.repair_source import Lookups, NamedSource, build_repair
from pgbr.crypto.age import parse_private_keys
from pgbr.postgres.options import MAX_TEXT_CHARS

router = Router(tags=["Repairs"])

CSV_RESPONSE = {"responses": {200: {"content": {"text/csv": {"schema": {"type": "string"}}}}}}
ConnectionOptions: Any = options_schema("RepairConnectionOptions", REPAIR_FIELDS)


def _choices_schema(title: str, names: Iterable[str], base: type[RequestBody]) -> Any:
    """Return a schema with a field for each of these options of a repair."""
    fields: dict[str, Any] = {}
    for name in names:
        choice = repair.OPTIONS[name]
        if choice.is_switch:
            fields[name] = (bool, Field(choice.is_on, description=choice.help))
            continue
        entry: Any = Literal[choice.values] if choice.values else str
        description = f"{choice.help} Each entry is a {choice.metavar}."
        extra = WRITE_ONLY if name in ("where", "where_new") else None  # They contain row values.
        fields[name] = (list[entry], Field([], description=description, json_schema_extra=extra))
    return create_model(title, __base__=base, **fields)


RowOptions: Any = _choices_schema("RowOptions", repair.CLONE_OPTIONS, RequestBody)
ApplyOptions: Any = _choices_schema(
    "ApplyOptions", [name for name in repair.OPTIONS if name != "skip_conflicts"], ConnectionOptions
)


class RepairOptions(ApplyOptions):  # type: ignore[misc]
    source_database: str | None = Field(
        default=None, description="With `at`, the database to read on the server."
    )
    replay: bool = Field(
        default=False, description="With transactions, recover the tables even if the WAL alone has the rows."
    )


class ApplyRequest(RequestBody):
    preview: bool = Field(False, description="Change nothing, and store the counts and sample rows.")
    skip_conflicts: bool = Field(False, description=repair.OPTIONS["skip_conflicts"].help)
    options: ApplyOptions = Field(default_factory=ApplyOptions)
    private_key: str | None = Field(
        None,
        max_length=MAX_KEY_CHARS,
        description="The key of an encrypted source. It is erased when the job ends.",
        json_schema_extra=WRITE_ONLY,
    )
    confirm: str | None = Field(None, description="The target's name on its server. A preview needs none.")
    accept: Accept = []


class RepairRequest(ApplyRequest):
    model_config = {
        "json_schema_extra": {
            "examples": [{"database": "shop", "backup": "latest:shop", "options": {"tables": ["orders"]}}]
        }
    }

    database: str = Field(description="The name in pgbr of the database to repair.")
    into: str | None = Field(None, description="Another database to repair with the rows of `database`.")
    transaction: str | None = Field(None, description="The ID of the transaction to revert.")
    transactions: list[str] | None = Field(None, description="Instead: the IDs of several transactions.")
    backup: str | None = Field(None, description=f"Instead: a backup's ID, or {LATEST_PREFIX}NAME.")
    at: str | None = Field(None, description="Instead: the time to take rows from, as for a recovery.")
    before: str | None = Field(None, description="Instead: the ID of the recovery point to take rows before.")
    until: str | None = Field(
        None, description='Revert only what changed up to this time, this backup or "now".'
    )
    options: RepairOptions = Field(default_factory=RepairOptions)


class ValuePart(BaseModel):
    """A key of a JSON value, or some lines of a text. A value is null where the part is missing."""

    column: str
    path: list[str] = Field(description='The keys that lead to it, or one text such as "line 4".')
    old: str | None
    written: str | None
    current: str | None


class SampleRow(BaseModel):
    table: str
    action: Literal["insert", "update", "delete", "none"]
    columns: list[str]
    old: list[str | None] | None = Field(description="The values as text, or null if the row did not exist.")
    current: list[str | None] | None
    key: list[str] = Field(description="The columns that identify the row.")
    changed: list[str] = Field(description="The columns that an update sets.")
    conflict: str = Field(description="Why the action is not taken. It is empty if there is no conflict.")
    written: list[str | None] | None = Field(None, description="The values after the mistake's update.")
    title: str = Field("", description="The name by which people know the row or its parent, if any.")
    title_column: str = Field("", description="The column that has the title, unless it is the parent's.")
    parts: list[ValuePart] = Field([], description="The first keys or lines that an update sets.")


class Blocker(BaseModel):
    """The live rows that cause the conflict of `table` with this `reason`."""

    table: str
    reason: str
    rows: int
    samples: list[SampleRow] = Field(description="The keys and titles of the first of them.")
    transactions: list[str] = Field(description="Those that wrote them since the mistake, if all are known.")


class NearbyValues(BaseModel):
    """The values written by a group of similar transactions that ran close to the selected ones."""

    transaction: str = Field(description="The ID of the group's first transaction.")
    values: dict[str, str | None] = Field(description="By column, the value that all of them wrote.")
    as_selected: list[str] = Field(description="Other columns, which got the same value as in the mistake.")
    titles: list[str]


class GroupValue(BaseModel):
    """The value that a group's updates wrote most often."""

    group: str
    column: str
    value: str | None


class Samples(BaseModel):
    samples: list[SampleRow]
    staying_rows: list[SampleRow] = Field(description="Inserted rows that stay beside the returning ones.")
    common_values: list[GroupValue]
    sample_notes: list[str] = Field(description="Sentences about the rows that contain their values.")
    nearby_values: list[NearbyValues]
    blockers: list[Blocker]
    samples_expire_at: Time


class RowQuery(RequestBody):
    search: str = Field(
        "",
        max_length=MAX_TEXT_CHARS,
        description="A text in any letter case. It finds no secrets.",
        json_schema_extra=WRITE_ONLY,
    )
    offset: int = Field(0, ge=0, lt=2**31)
    limit: int = Field(100, ge=1, le=MAX_LISTED_ROWS)


class PreviewRows(BaseModel):
    rows: list[ListedRow]
    total: int = Field(description="The number of listed rows that match.")
    unlisted: int = Field(description="The rows beyond the list's limit, which are not searched.")


@router.post("/repairs", response={202: Job}, url_name="start-repair")
def start_repair(request: HttpRequest, body: RepairRequest) -> JsonResponse:
    """Run the pre-flight check, and queue a repair or its preview. The counts will be in `repair.result`."""
    with in_options():
        return start_checked(request, body.confirm, partial(_check_repair, caller(request), body))


@router.post("/repairs/{id}/apply", response={202: Job}, url_name="apply-repair")
def apply_repair(request: HttpRequest, id: UUID, body: ApplyRequest) -> JsonResponse:
    """Queue a repair with the rows that a preview stored. The body's choices are added to the preview's."""

    def check() -> Reviewed:
        user = caller(request)
        order = repair.build_apply(find_repair(user, id), _choices(body), by=user)
        return check_order(order, by=user).accepting(body.accept), []

    with in_options():
        return start_checked(request, body.confirm, check)


@router.get("/repairs/{id}/samples", response=Samples, url_name="get-repair-samples")
def get_samples(request: HttpRequest, id: UUID) -> JsonResponse:
    """Return the sample rows of a preview, or of a repair that conflicts stopped. Each view is audited."""
    user = caller(request)
    values = view_rows(find_repair(user, id), by=user)
    return JsonResponse(values.as_dict(), headers={"Cache-Control": "no-store"})


@router.post("/repairs/{id}/rows", response=PreviewRows, url_name="list-repair-rows")
def list_repair_rows(request: HttpRequest, id: UUID, body: RowQuery) -> JsonResponse:
    """List a preview's rows. Each view is audited. It is a POST, so that no log has the search in a URL."""
    user = caller(request)
    listed, found = view_row_list(find_repair(user, id), body.search, by=user)
    rows = [vars(row) for row in found[body.offset : body.offset + body.limit]]
    page = {"rows": rows, "total": len(found), "unlisted": listed.unlisted}
    return JsonResponse(page, headers={"Cache-Control": "no-store"})


@router.get("/repairs/{id}/skipped-rows", url_name="get-repair-skipped-rows", openapi_extra=CSV_RESPONSE)
def get_skipped_rows(request: HttpRequest, id: UUID) -> HttpResponse:
    """Return the rows with conflicts as CSV, with their old values. Each download is audited."""
    user = caller(request)
    content = download_skipped(find_repair(user, id), by=user)
    return HttpResponse(content, "text/csv; charset=utf-8", headers={"Cache-Control": "no-store"})


@contextmanager
def in_options() -> Iterator[None]:
    """Add the prefix "options." to the field of an `InvalidValue` that is about one of the options."""
    try:
        yield
    except InvalidValue as error:
        if error.field in RepairOptions.model_fields:
            error.field = f"options.{error.field}"
        raise


def _choices(body: ApplyRequest) -> repair.RepairChoices:
    with value_of("private_key"):
        keys = parse_private_keys(body.private_key or "")
    given = body.options.model_dump(exclude_unset=True, exclude={"source_database", "replay"})
    flags = {field.name: given.pop(field.name) for field in REPAIR_FIELDS if field.name in given}
    given |= body.model_dump(include={"skip_conflicts"}, exclude_unset=True)
    return repair.read_repair_choices(preview=body.preview, options=flags, keys=keys, **given)


def _check_repair(user: User, body: RepairRequest) -> Reviewed:
    require_one(body, "transaction", "transactions", "backup", "at", "before")
    notes: list[str] = []

    def find_backup(reference: str) -> BackupJob:
        backup, note = backup_in(user, reference)
        notes.extend(filter(None, [note]))
        return backup

    def find_own_server(name: str) -> PitrServer:
        with value_of("database"):
            return find_server(name, user)

    choices = _choices(body)
    with value_of("database" if body.into is None else "into"):
        into = services.find_database(user, body.database if body.into is None else body.into)
    named = NamedSource(
        body.database,
        transactions=body.transactions or [body.transaction or ""],
        backup=body.backup,
        at=body.at,
        before=body.before,
        until=body.until,
        database=body.options.source_database,
        replay=body.options.replay,
    )
    lookups = Lookups(find_backup, find_own_server, resolve_time, notes.append)
    order = build_repair(named, into, choices, lookups, by=user)
    return check_order(order, by=user).accepting(body.accept), notes
