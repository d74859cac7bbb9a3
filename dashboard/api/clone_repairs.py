"""The operations that preview a repair from a provider's clones."""

from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field

from dashboard import idempotency
from dashboard.api.errors import value_of
from dashboard.api.jobs import start_job
from dashboard.api.repairs import RowOptions
from dashboard.api.requests import caller
from dashboard.api.restores import WRITE_ONLY
from dashboard.api.schemas import Job, Time
from jobs import services
from jobs.requests.build import MAX_KEY_CHARS
from pgbr.crypto.age import parse_private_keys
from pgbr.util.text import iso_time
from schedules.clones.check import BILLING, CloneOrder, check_clones
from schedules.clones.steps import find_clone_repair, start_dumps

router = Router(tags=["Repairs"])


class CloneRepairRequest(RowOptions):  # type: ignore[misc]
    database: str = Field(description="The name in pgbr of the live database.")
    tables: list[str] = Field(description="Patterns of the tables to repair.")
    before_url: str = Field(
        description="The URL of a clone from before the mistake.", json_schema_extra=WRITE_ONLY
    )
    after_url: str | None = Field(
        None,
        description="The URL of a clone from just after it. Default: compare with the live database.",
        json_schema_extra=WRITE_ONLY,
    )
    confirm_order: bool = Field(False, description="With `after_url`, confirm that it is the later clone.")
    ca_certificate: str = Field("", description="The clones' CAs as PEM. Default: the live database's CA.")
    private_key: str | None = Field(
        None,
        max_length=MAX_KEY_CHARS,
        description="The key of the database's encrypted backups. It is erased when the preview ends.",
        json_schema_extra=WRITE_ONLY,
    )


class CloneRepairState(BaseModel):
    id: UUID
    dump_ids: list[UUID] = Field(description="The jobs that dump the clones, the earlier clone's first.")
    preview_id: UUID | None = Field(description="The preview's job, once the dumps are complete.")
    error: str | None = Field(description="Why there will be no preview.")
    expires_at: Time = Field(description="When pgbr forgets the clones' URLs.")


@router.post("/clone-repairs", response={202: Job}, url_name="start-clone-repair")
def start_clone_repair(request: HttpRequest, body: CloneRepairRequest) -> JsonResponse:
    """Add the clones and queue their dumps, which a preview follows. The job is the earlier clone's dump."""
    user = caller(request)
    if idempotency.is_used(request, user):
        return start_job(request, lambda: start_dumps(_check(user, body), by=user).id, [BILLING])
    order = _check(user, body)  # This is slow, so it precedes the transaction that records the key.
    return start_job(request, lambda: start_dumps(order, by=user).id, [BILLING])


@router.get("/clone-repairs/{id}", response=CloneRepairState, url_name="get-clone-repair")
def get_clone_repair(request: HttpRequest, id: UUID) -> JsonResponse:
    """Return the dumps and the preview of a repair from clones. Its ID is that of its first job."""
    found = find_clone_repair(caller(request), id)
    return JsonResponse(
        {
            "id": found.id,
            "dump_ids": found.dump_ids,
            "preview_id": found.preview_id,
            "error": found.error or None,
            "expires_at": iso_time(found.expires_at),
        }
    )


def _check(user: User, body: CloneRepairRequest) -> CloneOrder:
    with value_of("database"):
        database = services.find_database(user, body.database)
    with value_of("private_key"):
        keys = parse_private_keys(body.private_key or "")
    return check_clones(
        database,
        body.tables,
        body.before_url,
        body.after_url or "",
        is_order_confirmed=body.confirm_order,
        keys=keys,
        ca_certificate=body.ca_certificate,
        choices=body.model_dump(include=set(RowOptions.model_fields)),
        by=user,
    )
