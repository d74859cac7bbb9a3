"""Makes a queue process hang in its next connection attempt while the file named by HANG_FILE exists."""

import os
import threading
from pathlib import Path
from typing import Any

from django.apps import AppConfig
from django.db.backends.signals import connection_created

READY_SECONDS = 6.0


class Hanging(AppConfig):
    name = "tests.hanging"
    path = "tests"

    def ready(self) -> None:
        from jobs.worker import supervisor

        supervisor.READY_SECONDS = READY_SECONDS
        connection_created.connect(hang)


def hang(**_: Any) -> None:
    # Only a queue process connects from its main thread while the worker runs.
    if threading.current_thread() is threading.main_thread() and Path(os.environ["HANG_FILE"]).exists():
        print(f"HANGING {os.getpid()}", flush=True)
        threading.Event().wait()
