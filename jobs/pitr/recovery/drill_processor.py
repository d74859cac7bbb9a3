"""The recovery drill: recover a server to its latest point, and dump every database to prove it readable.

It uses the code of a real recovery, so any failure, even of the worker's environment, fails the drill.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

from django.db.models.functions import Now
from django.utils import timezone

from jobs.errors import ServiceError
from jobs.host import scratch
from jobs.models import PitrServer, RestoreJob
from jobs.models.history import Proof
from jobs.pitr.recovery.drill import latest_point
from jobs.pitr.recovery.dump import dump_database
from jobs.pitr.recovery.processor import RecoveryProcessor
from jobs.pitr.recovery.record import describe_request
from jobs.pitr.recovery.replay import Recovered, recover
from jobs.pitr.recovery.target import RecoveryTarget
from jobs.pitr.recovery.times import format_time
from jobs.processors.base import HandBack, JobFailed, Outcome
from jobs.processors.control import JobControl
from jobs.processors.errors import as_job_failure
from jobs.processors.payload import is_drill, parse_uuid
from jobs.queue import finish
from jobs.queue.job import Job
from jobs.restore.target.destination import save_history
from jobs.util.backoff import blocked_job_delay
from jobs.util.text import format_bytes, format_duration

MAX_POINT_AGE = timedelta(minutes=15)  # An older point says nothing about current changes.

# Each drill unpacks a whole server, so a worker runs one at a time.
_drill_lock = threading.Lock()


class PitrDrillProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        server = control.retry_on_outage(partial(_load_server, job))
        if not _drill_lock.acquire(blocking=False):
            raise HandBack("Queued behind another drill on this worker.", blocked_job_delay(job.created_at))
        try:
            with as_job_failure(control), scratch.temporary_folder(f"drill-{job.id.hex[:8]}") as folder:
                scratch.sweep_orphans()
                outcome = _run_drill(job, server, folder, control)
        except JobFailed:
            control.retry_on_outage(partial(_save_failure, job, server))
            raise
        finally:
            _drill_lock.release()
        yield outcome


class PitrRestoresProcessor:
    """Passes each PITR job of the restore queue to the drill or recovery processor."""

    def work(self, job: Job, control: JobControl) -> AbstractContextManager[Outcome]:
        chosen = PitrDrillProcessor() if is_drill(job.payload) else RecoveryProcessor()
        return chosen.work(job, control)


def _load_server(job: Job) -> PitrServer:
    rows = PitrServer.objects.select_related("storage", "user")
    server = rows.filter(id=parse_uuid(job.payload, "pitr_server_id")).first()
    if server is None:
        raise JobFailed("The server's point-in-time recovery data has been deleted.")
    return server


def _run_drill(job: Job, server: PitrServer, folder: Path, control: JobControl) -> Outcome:
    try:
        at = control.retry_on_outage(partial(latest_point, server))
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    request = describe_request(server, "", at, None)
    save_history(job, control, recovery=request)
    is_stale = server.enabled and timezone.now() - at > MAX_POINT_AGE
    untested = f"Changes after {format_time(at)} were not tested, because they cannot be recovered."
    warnings = [untested] if is_stale else []
    started = time.monotonic()
    with recover(job, RecoveryTarget(server, at), folder, control) as recovered:
        _require_last_commit(recovered, at)
        save_history(job, control, recovery=request | recovered.as_dict())
        lines = [f"pgbr: recovered to {format_time(at)} in {format_duration(time.monotonic() - started)}"]
        for name in recovered.databases.values():
            began, dump_folder = time.monotonic(), folder / "recovered"
            dump = dump_database(job, recovered, name, None, dump_folder, control)
            took = format_duration(time.monotonic() - began)
            lines.append(f'pgbr: dumped "{name}" ({format_bytes(dump.stored.size)}) in {took}')
            warnings += [f"{name}: {warning}" for warning in dump.warnings]
            shutil.rmtree(dump_folder)
        seconds = time.monotonic() - started
    save = partial(_save_result, job, server, Proof.PARTLY if is_stale else Proof.PROVEN, seconds)
    return Outcome({"log": "\n".join(lines), "warnings": warnings}, save)


def _require_last_commit(recovered: Recovered, at: datetime) -> None:
    """Compare the end of the replay with the commits that the receiver recorded when it stored the WAL."""
    plan, reached = recovered.route.plan, recovered.stop.last_commit_at
    recorded = [
        file.last_commit_at
        for file in plan.files
        if file.timeline == plan.timeline and file.last_commit_at
        if plan.base.consistent_at < file.last_commit_at <= at
    ]
    if recorded and (reached is None or reached < max(recorded)):
        raise JobFailed(
            f"The recovery did not reach the commit of {format_time(max(recorded))}, which the window "
            "includes. Take a new base backup, and run the drill again."
        )


def _save_failure(job: Job, server: PitrServer) -> None:
    with finish.lock_claim(job):
        _save_result(job, server, Proof.FAILED, None)


def _save_result(job: Job, server: PitrServer, proof: Proof, seconds: float | None) -> None:
    """Save the result on the job and the server, in a transaction that holds the job's claim."""
    RestoreJob.objects.filter(id=job.id).update(proof=proof)
    columns = {"drill_id": job.id, "drill_result": proof, "drill_at": Now(), "drill_seconds": seconds}
    PitrServer.objects.filter(id=server.id).update(**columns)
