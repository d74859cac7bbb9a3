"""The recovery drill: recover a server to its latest point, dump every database, and load a sample.

It uses the code of a real recovery, so any failure, even of the worker's environment, fails the drill.
Some drills first compare an incremental with a replay (see `drill_incrementals`). The last step decodes
rows, and a failure there is reported separately.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

from django.db.models.functions import Now
from django.db.utils import Error
from django.utils import timezone

from jobs.drill.recovery.enqueue import MAX_LAG, is_streaming, latest_point
from jobs.drill.recovery.incrementals import DrillReport, compare_if_due
from jobs.drill.recovery.sample import Sample, load_and_compare, take_sample
from jobs.drill.result import format_amount
from jobs.drill.summary import SAMPLE_COMPARED
from jobs.errors import ServiceError
from jobs.kinds import RECOVERY_DRILL
from jobs.metadata.connections import shared_connection
from jobs.models import PitrServer, RestoreJob
from jobs.models.base import Queue
from jobs.models.history import DrillOutcome
from jobs.pitr import drill_state
from jobs.pitr.drill_state import State
from jobs.pitr.recovery.dump import dump_database
from jobs.pitr.recovery.record import describe_request
from jobs.pitr.recovery.replay import Recovered, recover
from jobs.pitr.recovery.target import RecoveryTarget, Route
from jobs.pitr.servers import unfinished_jobs
from jobs.pitr.source.source_settings import valid_settings
from jobs.pitr.wal.upload_interval import request_upload
from jobs.pitr.windows import chains_of
from jobs.queue import finish
from jobs.queue.job import Job
from jobs.runtime.control import JobControl, Stop, Stopped
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import HandBack, JobFailed, Outcome, job_directory
from jobs.runtime.payload import parse_uuid
from jobs.target.destination import save_history
from jobs.times import format_time
from pgbr.util.backoff import blocked_job_delay
from pgbr.util.private_text import hide
from pgbr.util.text import format_bytes, format_duration, format_names

MAX_POINT_AGE = timedelta(minutes=15)  # An older point says nothing about current changes.
POLL_SECONDS, YIELD_SECONDS = 1.0, 60.0

RowCheck = Callable[[Route, Path, JobControl], None]

# Each drill unpacks a whole server, so a worker runs one at a time.
_drill_lock = threading.Lock()


class PitrDrillProcessor:
    """`check_rows` raises `JobFailed` if a history could not print rows. A higher layer has that code."""

    def __init__(self, check_rows: RowCheck) -> None:
        self._check_rows = check_rows

    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        server = control.retry_on_outage(partial(_load_server, job))
        if not _drill_lock.acquire(blocking=False):
            raise HandBack("Queued behind another drill on this worker.", blocked_job_delay(job.created_at))
        try:
            with (
                _yielding_to_recoveries(job, server, control),
                as_job_failure(control),
                job_directory(job) as folder,
            ):
                outcome = _run_drill(job, server, folder, control, self._check_rows)
        except JobFailed:
            control.retry_on_outage(partial(_save_failure, job, server))
            raise
        finally:
            _drill_lock.release()
        yield outcome


def _load_server(job: Job) -> PitrServer:
    rows = PitrServer.objects.select_related("storage", "user")
    server = rows.filter(id=parse_uuid(job.payload, "pitr_server_id")).first()
    if server is None:
        raise JobFailed("The server's point-in-time recovery data has been deleted.")
    return server


@contextmanager
def _yielding_to_recoveries(job: Job, server: PitrServer, control: JobControl) -> Iterator[None]:
    """Requeue an automatic drill when a recovery of its server needs the worker's slot and disk space."""
    recoveries = unfinished_jobs(server).filter(queue=Queue.RESTORE).exclude(kind=RECOVERY_DRILL)
    done, yielded = threading.Event(), threading.Event()

    def watch() -> None:
        while not done.wait(POLL_SECONDS):
            with suppress(Error), shared_connection():
                if recoveries.exists():
                    yielded.set()
                    control.stop(Stop.SHUTDOWN)

    reason = "Postponed by a minute, because a recovery, repair or history of this server came first."
    behind = HandBack(reason, YIELD_SECONDS)
    if job.payload.get("scheduled"):
        if control.retry_on_outage(recoveries.exists):
            raise behind
        threading.Thread(target=watch, daemon=True).start()
    try:
        yield
    except (Stopped, JobFailed) as error:
        if yielded.is_set() and control.why is Stop.SHUTDOWN:
            raise behind from error
        raise
    finally:
        done.set()


def _run_drill(
    job: Job, server: PitrServer, folder: Path, control: JobControl, check_rows: RowCheck
) -> Outcome:
    # This comes first, because a wrong incremental could fail the rest without being taken out of use.
    report = compare_if_due(job, server, folder, control)
    has_current_settings = _wait_for_wal(server, control)
    try:
        at = control.retry_on_outage(partial(latest_point, server))
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    request = describe_request(server, "", at, None)
    save_history(job, control, recovery=request)
    started = time.monotonic()
    # An idle primary sends its standby no later time.
    is_idle = server.is_standby and is_streaming(server)
    is_idle = is_idle and at == control.retry_on_outage(partial(chains_of, server))[-1].end
    if server.enabled and not is_idle and timezone.now() - at > MAX_POINT_AGE:
        report.gaps += [f"Changes after {format_time(at)} were not tested, because they cannot be recovered."]
    with recover(job, RecoveryTarget(server, at), folder, control) as recovered:
        _require_last_commit(recovered, at)
        save_history(job, control, recovery=request | recovered.as_dict())
        report.lines.append(
            f"recovered to {format_time(at)} in {format_duration(time.monotonic() - started)}"
        )
        # These concern the whole server, so they are not repeated for each database.
        report.warnings += [one for one in recovered.route.warnings if one not in report.warnings]
        samples = list(_dump_databases(job, recovered, report, folder, control))
    amount = _compare_samples(job, samples, recovered.server.major, report, folder, control)
    route, seconds = recovered.route, time.monotonic() - started
    replayed = server.source_settings if has_current_settings else route.base.manifest.get("settings")
    state = drill_state.state_of(server, route.plan.base, route.plan.timeline, valid_settings(replayed))
    proof = DrillOutcome.WITH_GAPS if report.gaps else DrillOutcome.PASSED
    rows_error = _find_rows_error(partial(check_rows, route, folder, control), report, control)
    log = "".join(f"pgbr: {line}\n" for line in report.lines) + SAMPLE_COMPARED + amount
    # A load records the statements that the restricted server refused, which a recovery would run.
    columns = {"log": log, "warnings": report.gaps + report.warnings, "failed_statements": 0}

    def save() -> None:
        _save_result(job, server, proof, seconds, state)
        PitrServer.objects.filter(id=server.id).update(rows_error=rows_error and hide(rows_error))

    return Outcome(columns, save)


def _find_rows_error(check: Callable[[], None], report: DrillReport, control: JobControl) -> str | None:
    """Return why rows cannot be decoded, if so. A recovery does not need that, so the verdict stays."""
    try:
        check()
    except JobFailed as error:
        control.check()
        report.warnings.append(f"Histories and searches would fail, and so may reverts. {error}")
        return str(error)
    report.lines.append("decoded known values, as a history does")
    return None


def _wait_for_wal(server: PitrServer, control: JobControl) -> bool:
    """Wait briefly until the stored WAL was written under `server.source_settings`. Return whether it was."""
    row = PitrServer.objects.filter(pk=server.pk)
    now = control.retry_on_outage(row.annotate(now=Now()).values_list("now", flat=True).first)
    if not (now and server.source_settings and is_streaming(server)):
        return False
    control.retry_on_outage(partial(request_upload, server))
    deadline = time.monotonic() + MAX_LAG.total_seconds()
    while not control.retry_on_outage(row.filter(caught_up_at__gte=now).exists):
        if time.monotonic() > deadline:
            return False
        control.wait(POLL_SECONDS)
        control.check()
    return True


def _dump_databases(
    job: Job, recovered: Recovered, report: DrillReport, folder: Path, control: JobControl
) -> Iterator[Sample]:
    """Dump each database completely, which reads all its rows, and keep a sample."""
    for oid, name in recovered.databases.items():
        began, dump_directory = time.monotonic(), folder / f"database-{oid}"
        dump = dump_database(job, recovered, name, None, dump_directory, control)
        took = format_duration(time.monotonic() - began)
        report.lines.append(f'dumped "{name}" ({format_bytes(dump.stored.size)}) in {took}')
        report.warnings += [
            f"{name}: {warning}" for warning in dump.warnings if warning not in report.warnings
        ]
        yield take_sample(
            name, dump, recovered.login, recovered.server.source_settings, dump_directory, control
        )


def _compare_samples(
    job: Job, samples: list[Sample], major: int, report: DrillReport, folder: Path, control: JobControl
) -> str:
    """Load and compare the samples, and return their number of rows and tables as a phrase."""
    rows = tables = 0
    for sample in samples:
        compared = load_and_compare(job, sample, major, folder, control)
        shutil.rmtree(sample.folder)
        report.gaps += [f"{sample.name}: {gap}" for gap in compared.gaps]
        report.warnings += [f"{sample.name}: {warning}" for warning in compared.warnings]
        rows, tables = rows + compared.rows, tables + compared.tables
        if unread := format_names(sample.values.unread):
            report.lines.append(f'did not compare the tables of extensions in "{sample.name}": {unread}')
    return format_amount(rows, tables)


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
        _save_result(job, server, DrillOutcome.FAILED, None, None)


def _save_result(
    job: Job, server: PitrServer, proof: DrillOutcome, seconds: float | None, passed: State | None
) -> None:
    """Save the result on the job and the server, in a transaction that holds the job's claim."""
    RestoreJob.objects.filter(id=job.id).update(proof=proof, restore_seconds=seconds)
    columns = {"drill_id": job.id, "drill_result": proof, "drill_at": Now(), "drill_seconds": seconds}
    PitrServer.objects.filter(id=server.id).update(**columns)
    drill_state.save_states(server, {drill_state.PASSED: passed})
