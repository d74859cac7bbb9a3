"""Enqueue recovery drills, which are automatic tests of a server's point-in-time recovery."""

from __future__ import annotations

from datetime import datetime, timedelta
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.kinds import RECOVERY_DRILL
from jobs.models import PitrServer, RestoreJob
from jobs.models.base import Queue
from jobs.models.history import DrillOutcome
from jobs.pitr import drill_state
from jobs.pitr.recovery.enqueue import require_keys
from jobs.pitr.recovery.record import describe_request
from jobs.pitr.servers import recorded_server, require_superuser, unfinished_jobs
from jobs.pitr.wal.upload_interval import extra_lag
from jobs.pitr.windows import Chain, chains_of, plan_recovery
from jobs.queue.enqueue import enqueue
from pgbr.invocation import command

MAX_LAG = timedelta(seconds=30)  # With more, the stored WAL may not soon include a change.


@transaction.atomic
def enqueue_pitr_drill(server: PitrServer, *, by: User) -> UUID:
    """Enqueue a drill of a server and return the job's id. Raises `ServiceError`."""
    require_superuser(by)
    latest_point(server)
    job_id = request_pitr_drill(server, scheduled=False)
    record_action(by, "drill", server, job=str(job_id))
    return job_id


@transaction.atomic
def request_pitr_drill(server: PitrServer, *, scheduled: bool = True) -> UUID:
    """Enqueue a drill without checking a role or writing to the activity log.

    If one is already queued or running, return its id instead. A server that cannot be recovered still gets
    a job, so that the failure is reported. The worker chooses the point when the drill starts.
    """
    if not PitrServer.objects.select_for_update(no_key=True).filter(pk=server.pk).values_list("pk"):
        raise NotFound(f"The server {server.name!r} was removed from pgbr.")
    if job_id := unfinished_pitr_drill(server):
        return job_id
    columns = {
        "mode": RECOVERY_DRILL.mode,
        "database_name": server.name,
        "source_name": f"{server.name}, point-in-time recovery",
        "flags": {},
    }
    payload = columns | {"pitr_server_id": str(server.id)} | ({"scheduled": True} if scheduled else {})
    job_id = enqueue(Queue.RESTORE, server.user_id, payload, kind=RECOVERY_DRILL)
    recovery = describe_request(server, "", None, None)
    RestoreJob.objects.create(
        id=job_id, kind=RECOVERY_DRILL, user_id=server.user_id, recovery=recovery, **columns
    )
    if chain := drill_state.newest_chain(chains_of(server)):
        drill_state.save_states(server, {drill_state.REQUESTED: drill_state.current_state(server, chain)})
    return job_id


def request_drill_if_changed(server: PitrServer) -> bool:
    """Enqueue a drill of a locked server if none was started for its current state. Return whether it did."""
    chains = chains_of(server)
    if (chain := drill_state.newest_chain(chains)) is None:
        return False
    drill_state.follow_base_backups(server, chain)
    # Without the source's settings, their arrival would count as a change.
    is_ready = server.drill_cron and server.source_settings and is_streaming(server)
    if not is_ready or drill_state.is_tested(server, chains) or _was_requested(server, chain):
        return False
    if unfinished_pitr_drill(server):
        return False
    try:
        latest_point(server)
    except ServiceError:
        return False
    request_pitr_drill(server)
    return True


def is_streaming(server: PitrServer) -> bool:
    lag = timezone.now() - server.caught_up_at if server.caught_up_at else None
    return server.enabled and lag is not None and lag <= MAX_LAG + extra_lag(server)


def _was_requested(server: PitrServer, chain: Chain) -> bool:
    """After a failure, a new window does not count: a drill that finds a corrupt file causes one itself."""
    state = server.tested.get(drill_state.REQUESTED)
    if not state or not drill_state.has_same_setup(state, server, chain):
        return False
    return drill_state.is_in_window(state, chain) or server.drill_result == DrillOutcome.FAILED


def rerun_pitr_drill(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a drill of the server of an earlier one. Raises `ServiceError`."""
    require_superuser(by)
    server = recorded_server(row.recovery_record)
    if server is None:
        raise ServiceError(f"The point-in-time recovery data of {row.database_name!r} has been deleted.")
    return enqueue_pitr_drill(server, by=by)


def latest_point(server: PitrServer) -> datetime:
    """Return the time that a drill recovers to. Raise `Conflict` if there is none, or no key to read it."""
    chain = drill_state.newest_chain(chains_of(server))
    if chain is None or (window := chain.window) is None:
        raise Conflict(f"{server.name!r} has no recovery window to test. Wait for a base backup to complete.")
    plan = plan_recovery(server, at=window.end)
    try:
        require_keys(server, plan, ())
    except ServiceError:
        raise Conflict(
            f"The files of {server.name!r} are encrypted, and a drill needs a private key that pgbr stores. "
            f"Store it on the storage's encryption page, or with `{command('storage encrypt --keep')}`."
        ) from None
    return window.end


def unfinished_pitr_drill(server: PitrServer) -> UUID | None:
    """Return the id of a queued or running drill of the server, or None."""
    return unfinished_jobs(server).filter(kind=RECOVERY_DRILL).values_list("id", flat=True).first()
