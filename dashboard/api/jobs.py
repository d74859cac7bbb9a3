"""The operations that start a backup, and that list, get and wait for jobs."""

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, Literal
from uuid import UUID

from django.http import HttpRequest, JsonResponse
from django.urls import reverse
from ninja import Query, Router, Schema
from pydantic import Field

from dashboard import idempotency
from dashboard.api.errors import options_in, value_of
from dashboard.api.paging import Page, PageQuery, page_of, read_cursor
from dashboard.api.requests import caller
from dashboard.api.schemas import DumpOptions, Job, JobQueue, JobStatus, RequestBody
from dashboard.api.waiting import MAX_WAIT_SECONDS, wait_for_job
from jobs import services
from jobs.catalog.storages import ACCEPT_UNENCRYPTED_HELP
from jobs.errors import NotFound
from jobs.history.listing import JobView, find_job, newest_jobs

router = Router(tags=["Jobs"])


class BackupRequest(RequestBody):
    model_config = {"json_schema_extra": {"examples": [{"label": "before deploy", "expire_days": 14}]}}

    storage: str | None = Field(None, description="A storage's name. Default: the database's storage.")
    options: DumpOptions = Field(default_factory=DumpOptions)  # type: ignore[valid-type]
    label: str = Field("", description="A note to recognize the backup by.")
    pin: bool = Field(False, description="Keep the backup until it is unpinned.")
    expire_days: int | None = Field(None, description="Move the backup to the trash after this many days.")
    accept: list[str] = Field([], description=ACCEPT_UNENCRYPTED_HELP)


class JobsQuery(PageQuery):
    queue: JobQueue | None = None
    status: Literal[JobStatus, "unfinished"] | None = None
    database: str | None = Field(None, description="The database's name in pgbr.")


class WaitQuery(Schema):
    wait: int = Field(0, ge=0, le=MAX_WAIT_SECONDS, description="Seconds to wait for the job to end.")


def start_job(request: HttpRequest, create: Callable[[], UUID], warnings: Sequence[str] = ()) -> JsonResponse:
    """Return 202 with the job that `create` enqueues, or with the earlier one for this `Idempotency-Key`.

    Declare `response={202: Job}`, which also documents the headers. Do all look-ups and checks in `create`,
    so that a retry succeeds even if the first request has changed their result. `warnings` join the job's.
    """
    user = caller(request)
    job_id, new = idempotency.create_once(request, user, create)
    headers = {"Location": reverse("api:get-job", args=[job_id])}
    if not new:
        headers["Idempotent-Replayed"] = "true"
    job = find_job(user, job_id).as_dict()
    job["warnings"] = list(dict.fromkeys([*warnings, *job["warnings"]]))
    return JsonResponse(job, status=202, headers=headers)


@router.post("/databases/{path:name}/backups", response={202: Job}, url_name="start-backup", tags=["Backups"])
def start_backup(request: HttpRequest, name: str, body: BackupRequest) -> JsonResponse:
    """Queue a backup of a database."""

    def create() -> UUID:
        user = caller(request)
        database = services.find_database(user, name)
        with value_of("storage"):
            storage = None if body.storage is None else services.find_storage(database, body.storage, by=user)
        given = body.model_dump(exclude_unset=True, exclude={"storage"})
        flags = given.pop("options", {})
        with options_in("options"):
            return services.enqueue_backup(database, flags, by=user, storage=storage, **given)

    return start_job(request, create)


@router.get("/jobs", response=Page[Job], url_name="list-jobs")
def list_jobs(request: HttpRequest, query: Query[JobsQuery]) -> JsonResponse:
    """List jobs, including queued ones, newest first."""
    key = read_cursor(query, "jobs")
    before = (datetime.fromisoformat(key[0]), UUID(key[1])) if key else None
    found = newest_jobs(
        caller(request), query.queue, query.status, query.limit + 1, database=query.database, before=before
    )
    page: dict[str, Any] = page_of(
        found, query, "jobs", JobView.as_dict, lambda job: (job.created_at, job.id)
    )
    return JsonResponse(page)


@router.get("/jobs/{id}", response=Job, url_name="get-job")
def get_job(request: HttpRequest, id: UUID, query: Query[WaitQuery]) -> JsonResponse:
    """Return a job. With `wait`, answer when it ends or the time is up, so check `status` in either case."""
    try:
        job = wait_for_job(caller(request), id, query.wait, request.META.get("gunicorn.socket"))
    except NotFound as error:
        raise NotFound(f"Job {id} was not found. GET {reverse('api:list-jobs')} lists jobs.") from error
    return JsonResponse(job.as_dict())
