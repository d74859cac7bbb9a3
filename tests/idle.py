"""A Django app that gives a worker the no-op processor, except for the jobs of point-in-time recovery."""

from django.apps import AppConfig


class Idle(AppConfig):
    name = "tests.idle"
    path = "tests"

    def ready(self):
        from jobs.worker.runner import JobRun
        from tests.processors_for_tests import Noop

        def with_noop(self, job, processor, original=JobRun.__init__):
            original(self, job, processor if job.kind.pitr else Noop())

        JobRun.__init__ = with_noop
