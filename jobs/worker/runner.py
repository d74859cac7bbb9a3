"""Execution of one claimed job in its own thread, up to writing its final status."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import connections
from django.db.utils import Error

from jobs.metadata.connections import is_outage, retry_on_outage
from jobs.queue import finish
from jobs.queue.job import AlreadyEnded, ClaimLost, Job
from jobs.runtime.control import JobControl, Stop, Stopped
from jobs.runtime.errors import first_line, is_transient
from jobs.runtime.interface import FailedAtTarget, HandBack, JobFailed, VerdictUnknown
from jobs.runtime.private_details import with_details
from jobs.runtime.processor import Processor
from jobs.runtime.progress_state import blocking_message
from jobs.runtime.progress_writer import save_outage
from jobs.runtime.risk_log import RiskLog
from pgbr.storage.retry import report_outages
from pgbr.util.private_text import hide, shorten

# How many times a worker that is shutting down tries to write a result during a database outage.
SHUTDOWN_WRITE_ATTEMPTS = 5

MAX_EXCEPTION_LENGTH = 500  # characters of an exception message kept in a job's error
log = logging.getLogger(__name__)


class JobRun:
    """One execution of a claimed job."""

    def __init__(self, job: Job, processor: Processor) -> None:
        self.job = job
        self._processor = processor
        self.control = JobControl(partial(finish.require_claim, job))
        if isinstance(job.payload, dict):
            self.control.risks = RiskLog(job.payload.get("accept", ()))
        self._attempts_left = SHUTDOWN_WRITE_ATTEMPTS
        self._started = time.monotonic()
        self._size: int | None = None

    def run(self) -> None:
        """Run the job and write its final status.

        This never raises. Every error becomes the job's result, or is logged if the result cannot be written.
        """
        log.info("started", extra=self.job.log_fields | {"event": "started"})
        try:
            if write_result := self._execute():
                self._write(write_result)
        except ClaimLost:
            log.warning("claim lost: nothing was written", extra=self._end_fields("abandoned"))
        except Exception:
            log.exception(
                "could not save the final status; the reaper will handle the job",
                extra=self._end_fields("abandoned"),
            )
        finally:
            connections.close_all()

    def _execute(self) -> Callable[[], None] | None:
        """Run the job, and return a function that writes its result, or None if already written."""
        try:
            self._work()
        except ClaimLost, VerdictUnknown:
            raise
        except Stopped as stopped:
            return self._handle_stop(stopped.why)
        except HandBack as requeue:
            log.info("requeued: %s", requeue, extra=self._end_fields("requeued"))
            return partial(finish.requeue, self.job, str(requeue), delay=requeue.delay)
        except JobFailed as failure:
            public = hide(str(failure))
            log.warning("failed: %s", public, extra=self._end_fields("failed", public))
            warn = not isinstance(failure, FailedAtTarget)
            values = with_details(failure.values, str(failure)) | {"transient": is_transient(failure)}
            values |= self.control.risks.columns()
            return partial(finish.fail, self.job, str(failure), warn=warn, **values)
        except Exception as error:
            summary = shorten(f"{type(error).__name__}: {first_line(error)}", MAX_EXCEPTION_LENGTH)
            message = (
                f"Internal error in pgbr ({summary}). The worker's log has the details. Please report this "
                "bug."
            )
            log.exception("failed with an internal error", extra=self._end_fields("failed", message))
            return partial(finish.fail, self.job, message, **with_details({}, message))
        log.info("completed", extra=self._end_fields("completed"))
        return None

    def _work(self) -> None:
        if not self.job.begun:
            self._write(partial(finish.start, self.job))
        with (
            report_outages(partial(save_outage, self.job, self.control)),
            self._processor.work(self.job, self.control) as outcome,
        ):
            self._size = outcome.columns.get("size")
            columns = with_details(outcome.columns) | self.control.risks.columns()
            self._write(partial(finish.complete, self.job, outcome.also, **columns))

    def _end_fields(self, event: str, error: str | None = None) -> dict[str, Any]:
        """Return the log fields of a job's last line, with its duration in seconds and its size in bytes."""
        duration = round(time.monotonic() - self._started, 3)
        fields = self.job.log_fields | {"event": event, "error": error, "duration": duration}
        return fields if self._size is None else fields | {"size": self._size}

    def _handle_stop(self, reason: Stop) -> Callable[[], None]:
        """Return a function that marks a stopped job as cancelled or failed, or requeues it after a shutdown.

        Raise `ClaimLost` if the job was stopped because this worker no longer owns it.
        """
        if reason is Stop.GAVE_WAY:
            cause = blocking_message(self.control.progress.as_json())
            error = f"{cause} The backup gave way, and released its locks."
            log.warning("failed: %s", error, extra=self._end_fields("failed", error))
            return partial(finish.fail, self.job, error, transient=True)
        log.info("stopped: %s", reason.value, extra=self._end_fields("stopped"))
        if reason is Stop.CANCEL:
            return partial(finish.mark_cancelled, self.job, "Cancelled.")
        if reason is Stop.SHUTDOWN:
            return partial(finish.requeue, self.job, "The worker was shut down. The job will start again.")
        raise ClaimLost(self.job.id)

    def _write(self, write: Callable[[], None]) -> None:
        """Write a job's state change to the metadata database, retrying during an outage.

        Raise `VerdictUnknown` on giving up.
        """
        try:
            retry_on_outage(write, self._wait_before_retry)
        except AlreadyEnded:
            log.info("the final status had already been saved", extra=self.job.log_fields)
        except Error as error:
            if is_outage(error):
                raise VerdictUnknown from error
            raise

    def _wait_before_retry(self, seconds: float) -> bool:
        """Wait before retrying to write a job's state, and return whether to give up.

        A lost claim is no reason to give up. The claim may have ended because this job's own result was
        committed, and only the database can confirm that.
        """
        if self.control.why is Stop.SHUTDOWN:
            self._attempts_left -= 1
        if self.control.stopped():
            time.sleep(seconds)
        else:
            self.control.wait(seconds)
        return self._attempts_left <= 0
