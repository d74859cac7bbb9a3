"""The operations on existing jobs: cancel, re-run, undo, redo, drop the previous data and switch over."""

from collections.abc import Callable
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field

from dashboard.api.errors import require_confirmation
from dashboard.api.jobs import start_job
from dashboard.api.requests import caller
from dashboard.api.schemas import Accept, Job, RequestBody, SourceWrites, Time
from jobs import services
from jobs.errors import Conflict
from jobs.history.listing import find_job
from jobs.history.rerun import Unconfirmed
from jobs.switch_over import operations as switching
from jobs.target.undo_state import TargetJob
from jobs.undo import operations
from pgbr.util.text import iso_time

router = Router(tags=["Jobs"])


class Confirmation(RequestBody):
    confirm: str | None = Field(None, description="The job's `target_database`.")


class RerunRequest(Confirmation):
    accept: Accept = []


class UndoOptions(RequestBody):
    keep_columns: list[str] = Field(default=[], description="For a repair: columns that keep later writes.")


class UndoRequest(Confirmation):
    accept: Accept = []
    skip_conflicts: bool = Field(False, description="For a repair: change the rows without a conflict.")
    options: UndoOptions = Field(default_factory=UndoOptions)


class DropConfirmation(RequestBody):
    confirm: str | None = Field(None, description="The name of the database or the saved rows to drop.")


class UndoableJob(Job):
    """A restore or migration, with the data that it keeps for undo or redo."""

    kept_until: Time | None


class SwitchOverRequest(RequestBody):
    confirm: str | None = Field(None, description="The source database's name in pgbr.")
    ignore_writes: bool = Field(
        False, description="Switch even if the source was written to, or may have been."
    )
    password: str = Field(
        "", description="After a restore, the password of the database's own role on the new server."
    )
    use_target_role: bool = Field(
        False, description="After a restore, connect as the role that restored it, not as the database's own."
    )


class SwitchedOver(BaseModel):
    database: str
    url: str = Field(description="The database's new URL, with the password masked.")
    source_writes: SourceWrites
    effects: list[str]
    warnings: list[str]


@router.post("/jobs/{id}/cancel", response=Job, url_name="cancel-job")
def cancel_job(request: HttpRequest, id: UUID) -> JsonResponse:
    """Cancel a job. A running job stops within seconds, so wait for it to learn how it ended."""
    user = caller(request)
    services.cancel_job(id, by=user)
    return JsonResponse(find_job(user, id).as_dict())


@router.post("/jobs/{id}/rerun", response={202: Job}, url_name="rerun-job")
def rerun_job(request: HttpRequest, id: UUID, body: RerunRequest) -> JsonResponse:
    """Queue a new job with the settings of a finished one. One that changes data needs `confirm`."""

    def create() -> UUID:
        try:
            return services.rerun_job(id, by=caller(request), accept=body.accept)
        except Unconfirmed as error:
            require_confirmation(body.confirm, error.name, f"{error.what}.")
            return services.rerun_job(id, by=caller(request), accept=body.accept, confirmed=True)

    return start_job(request, create)


@router.post("/jobs/{id}/undo", response=UndoableJob, url_name="undo-job")
def undo_job(request: HttpRequest, id: UUID, body: UndoRequest) -> JsonResponse:
    """Bring back what a restore, migration or repair replaced, and keep its data. Answers when done."""
    return _reverse(request, id, body, operations.undo)


@router.post("/jobs/{id}/redo", response=UndoableJob, url_name="redo-job")
def redo_job(request: HttpRequest, id: UUID, body: UndoRequest) -> JsonResponse:
    """Reverse an undo. Answers when done."""
    return _reverse(request, id, body, operations.redo)


@router.post("/jobs/{id}/drop-previous", response=UndoableJob, url_name="drop-previous")
def drop_previous(request: HttpRequest, id: UUID, body: DropConfirmation) -> JsonResponse:
    """Permanently drop the database or rows that a job keeps for undo or redo, or holds after a stop."""
    user = caller(request)
    row = _find_undoable(user, id)
    require_confirmation(body.confirm, row.droppable_name or "")
    operations.drop_previous(row, by=user)
    return _describe(user, row)


@router.post("/jobs/{id}/switch-over", response=SwitchedOver, url_name="switch-over")
def switch_over(request: HttpRequest, id: UUID, body: SwitchOverRequest) -> JsonResponse:
    """Check a migration's or restore's source for writes, and point its entry at the target."""
    user = caller(request)
    login = switching.Login(body.password, uses_target_role=body.use_target_role)
    try:
        plan = switching.check_switch_over(id, by=user, login=login)
        require_confirmation(body.confirm, plan.database.name, plan.description)
        done = switching.switch_over(id, by=user, ignore_writes=body.ignore_writes, login=login)
    except switching.WritesNotAccepted as error:
        raise Conflict(f"{error} {error.advice}, or set `ignore_writes`.") from error
    except switching.RoleRefused as error:
        raise Conflict(f"{error} Give the role's `password`, or set `use_target_role`.") from error
    return JsonResponse(done.as_dict())


def _reverse(request: HttpRequest, job_id: UUID, body: UndoRequest, run: Callable[..., None]) -> JsonResponse:
    user = caller(request)
    row = _find_undoable(user, job_id)
    require_confirmation(body.confirm, row.target_name)
    keep_columns = body.options.keep_columns
    run(row, by=user, skip_conflicts=body.skip_conflicts, keep_columns=keep_columns, accept=body.accept)
    return _describe(user, row)


def _find_undoable(user: User, job_id: UUID) -> TargetJob:
    row = operations.find_target_job(user, job_id)
    if row.droppable_name is None:
        raise Conflict(f"Job {job_id} keeps no previous database or rows.")
    return row


def _describe(user: User, row: TargetJob) -> JsonResponse:
    return JsonResponse(find_job(user, row.id).as_dict() | {"kept_until": iso_time(row.kept_until)})
