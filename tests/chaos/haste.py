"""A Django app that shortens the supervisor's restart backoff for chaos runs.

Processes are killed constantly, and the supervisor must not wait half a minute each time.
"""

from django.apps import AppConfig


class Haste(AppConfig):
    name = "tests.chaos"
    path = "tests/chaos"

    def ready(self) -> None:
        from jobs.worker import supervisor

        supervisor.MAX_BACKOFF_SECONDS = 2.0
