"""Dispatch each job in the restore queue to the restore processor or the drill processor."""

from __future__ import annotations

from contextlib import AbstractContextManager

from jobs.drill.processor import DrillProcessor
from jobs.processors.base import Outcome
from jobs.processors.control import JobControl
from jobs.processors.payload import is_drill
from jobs.queue.job import Job
from jobs.restore.processor import RestoreProcessor


class RestoresProcessor:
    def work(self, job: Job, control: JobControl) -> AbstractContextManager[Outcome]:
        chosen = DrillProcessor() if is_drill(job.payload) else RestoreProcessor()
        return chosen.work(job, control)
