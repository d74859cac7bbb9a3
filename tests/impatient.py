"""Shortens the waits for the metadata database. CHECK_SECONDS can be set in the environment."""

import os

from django.apps import AppConfig


class Impatient(AppConfig):
    name = "tests.impatient"
    path = "tests"

    def ready(self):
        from jobs.metadata import connections, locks
        from jobs.queue import notify
        from pgbr.database import base

        notify.PROBE_SECONDS = 0.2
        base.CHECK_SECONDS = float(os.environ.get("CHECK_SECONDS", "1"))
        locks.RESPONSE_SECONDS = connections.IDLE_SECONDS = 2.0
