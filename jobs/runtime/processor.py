"""The interface between the worker and the code that runs a job."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Protocol

from jobs.queue.job import Job
from jobs.runtime.control import JobControl
from jobs.runtime.interface import Outcome


class Processor(Protocol):
    """The code that runs the jobs of one kind."""

    def work(self, job: Job, control: JobControl) -> AbstractContextManager[Outcome]:
        """Return a context manager that runs the job on entry and yields its `Outcome`.

        The worker writes the final status inside the `with` block. If the block raises, the context manager
        must remove everything created under this claim, except on `VerdictUnknown`.

        Raise `JobFailed`, `HandBack` or `Stopped` to end the job early. Any other exception is a bug and also
        fails the job.
        """
