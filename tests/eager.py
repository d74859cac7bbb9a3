"""A Django app that makes a worker run every maintenance task at least every LONGEST_INTERVAL seconds."""

from django.apps import AppConfig
from django.conf import settings


class Eager(AppConfig):
    name = "tests.eager"
    path = "tests"

    def ready(self):
        from jobs.worker.upkeep import UpkeepProcess

        def with_short_intervals(self, identity, tasks, *fast_tasks, original=UpkeepProcess.__init__):
            eager = [task._replace(interval=min(task.interval, settings.LONGEST_INTERVAL)) for task in tasks]
            original(self, identity, eager, *fast_tasks)

        UpkeepProcess.__init__ = with_short_intervals
