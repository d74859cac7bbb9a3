"""Dispatch each job in the restore queue to the restore processor or the drill processor."""

from __future__ import annotations

from contextlib import AbstractContextManager

from jobs.processors.base import Outcome
from jobs.processors.control import Control
from jobs.processors.drill.processor import DrillProcessor
from jobs.processors.payload import is_drill
from jobs.processors.restore import RestoreProcessor
from jobs.queue.rows import Job


class RestoresProcessor:
    def work(self, job: Job, control: Control) -> AbstractContextManager[Outcome]:
        chosen = DrillProcessor() if is_drill(job.payload) else RestoreProcessor()
        return chosen.work(job, control)
