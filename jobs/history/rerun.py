"""Rerunning of a finished job as a new job."""

from __future__ import annotations

from collections.abc import Sequence
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.catalog.expired_runs import refuse_expired
from jobs.errors import ConfirmationRequired, Conflict, NotFound
from jobs.models import HistoryRow, QueuedJob, WritingRow
from jobs.models.history import HISTORY
from jobs.queue import hooks
from jobs.runtime.acceptance import accepted_risks
from pgbr.invocation import command
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES


class Unconfirmed(ConfirmationRequired):
    """The rerun would change a database that contains data, and needs confirmation.

    `name` is the name of that database.
    """

    def __init__(self, row: WritingRow) -> None:
        job = row._meta.verbose_name
        what = f'This {job} modifies the database "{row.target_name}" (mode: {row.rerun_mode})'
        advice = f"Confirm by typing that name on the job's page, or use `{command('job rerun --yes')}`."
        super().__init__(what, row.target_name, advice)


@transaction.atomic
def rerun_job(job_id: UUID, *, by: User, confirmed: bool = False, accept: Sequence[str] = ()) -> UUID:
    """Enqueue a new job with the payload of a finished one, and return its id.

    `confirmed` means that the user has agreed to replace or change the target again. The new job accepts
    only the risks in `accept`, and none of the earlier job's. Raise `NotFound`, `Unconfirmed` or
    `ServiceError`.
    """
    require_role(by, Role.OPERATOR)
    row = _find_history_row(job_id, by)
    if row.status in {"pending", "running"}:
        raise Conflict(f"Job {job_id} has not finished. Cancel it or wait for it to finish.")
    if isinstance(row, WritingRow) and row.rerun_mode in DESTRUCTIVE_MODES and not confirmed:
        raise Unconfirmed(row)
    new = hooks.installed.rerun(row, by)
    accepted = accepted_risks(accept)
    if accepted:  # No worker sees the job before this transaction commits.
        job = QueuedJob.objects.get(id=new)
        job.payload |= accepted_risks([*job.payload.get("accept", ()), *accept])
        job.save(update_fields=["payload"])
    record_action(by, "rerun", row, job=str(new), **accepted)
    return new


def _find_history_row(job_id: UUID, by: User) -> HistoryRow:
    for model in HISTORY.values():
        row = visible_to(by, model.objects.filter(id=job_id)).first()
        if row is not None:
            return row
    refuse_expired(by, job_id)  # It no longer records the keys to encrypt to.
    raise NotFound(f"Job {job_id} was not found in the history.")
