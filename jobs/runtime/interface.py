"""The outcome of a job, and the exceptions that end one."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from jobs.queue.job import Job
from jobs.runtime import scratch


@dataclass(frozen=True)
class Outcome:
    """The result of a successful job, which the worker still has to write.

    `columns` are values for the completed history row. `also` is called in the same transaction.
    """

    columns: Mapping[str, Any] = field(default_factory=dict)
    also: Callable[[], None] | None = None


class JobFailed(Exception):
    """The job failed. The message says what happened, to which object, and what to do next.

    `values` are columns of the history row to save with the failure, such as log and warnings.
    """

    def __init__(self, message: str, **values: Any) -> None:
        super().__init__(message)
        self.values = values


class FailedAtTarget(JobFailed):
    """A failure whose message already describes the state of the target database.

    For any other failure, the queue appends a warning if the job has written to the target.
    """


class UserSqlFailed(JobFailed):
    """A statement that the user wrote is wrong, so neither the dump nor the target is to blame."""


class ScratchFull(JobFailed):
    """The disk of the worker's temporary directory is full, and not that of the user's server."""


class VerdictUnknown(Exception):
    """The worker must exit during a database outage, unsure whether the job's result was saved."""


class HandBack(Exception):
    """The job cannot run now but has not failed, and is to be requeued to run after `delay` seconds."""

    def __init__(self, reason: str, delay: float) -> None:
        super().__init__(reason)
        self.delay = delay


@contextmanager
def job_directory(job: Job) -> Iterator[Path]:
    """Yield a job's temporary directory, after freeing the space that killed jobs left on this host."""
    with scratch.make_temporary_directory(f"{job.log_fields['kind']}-{job.id.hex[:8]}") as directory:
        scratch.sweep_orphans()
        yield directory
