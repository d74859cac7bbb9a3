"""The processor of row histories. It takes no lock, because it reads only the live database's catalog."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from jobs.connections.conninfo import conninfo_for
from jobs.models import RestoreJob
from jobs.pitr.recovery.processor import private_keys_of
from jobs.pitr.recovery.replay import Progress
from jobs.pitr.wal.kept_segments import keeping_segments
from jobs.queue.job import Job
from jobs.repair.previews.stored import as_worker
from jobs.repair.processor import as_failure
from jobs.row_history import stored
from jobs.row_history.enqueue import HistoryOrder
from jobs.row_history.reader import read_history
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed, Outcome, job_directory
from jobs.runtime.progress_writer import report_progress
from pgbr.postgres.client.connection.conninfo import Conninfo

INCOMPLETE = "The history is incomplete. Its result lists the periods and the reasons."


class HistoryProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        with as_failure(control):
            order, conninfo = control.retry_on_outage(partial(_load_request, job))
        progress = Progress()
        with (
            as_failure(control, conninfo.secrets),
            job_directory(job) as folder,
            keeping_segments(folder),
            report_progress(job, control, progress),
        ):
            show = partial(as_worker, job, control, stored.put_provisional, job.id)
            history = read_history(
                order.server, conninfo, order.query, order.keys, folder, control, progress, show
            )
        warnings = [] if history.is_complete else [INCOMPLETE]
        yield Outcome({"warnings": warnings}, partial(stored.put_history, job.id, history))


def _load_request(job: Job) -> tuple[HistoryOrder, Conninfo]:
    row = RestoreJob.objects.select_related("user", "database__user").get(id=job.id)
    if not row.user.is_superuser:
        raise JobFailed("Only a pgbr superuser can read a row history, and the job's owner is not one.")
    keys = private_keys_of(job, "row history")
    server, database = stored.recorded_source(row)
    return HistoryOrder(server, database, stored.load_query(row), keys), conninfo_for(database)
