"""Sending of notifications from the web server while no upkeep process is running.

A worker cannot report that no worker is running, so the web server collects and sends notifications in that
case. With several web processes, whichever gets to a notification first sends it.
"""

from __future__ import annotations

import logging
import threading

from django.conf import settings
from django.db import Error, connection

from jobs.models import WorkerProcess
from jobs.models.worker import UPKEEP
from jobs.notifying import outbox
from jobs.queue.connections import is_outage
from jobs.worker.registry import fresh

log = logging.getLogger(__name__)
_stop = threading.Event()


def serve() -> None:
    """Start the background thread that watches for a missing upkeep process."""
    threading.Thread(target=_run, name="lookout", daemon=True).start()


def end() -> None:
    _stop.set()


def look() -> bool:
    """Collect and send notifications if no upkeep process is alive, and return whether it did."""
    if WorkerProcess.objects.filter(fresh(), role=UPKEEP, stopping=False).exists():
        return False
    outbox.collect()
    outbox.watch()
    outbox.send_due()
    return True


def _run() -> None:
    while not _stop.wait(settings.STALE_SECONDS / 2):
        try:
            look()
        except Error as error:
            if not is_outage(error):  # Pages already report outages.
                log.exception("looking for what is to be told failed")
        except Exception:
            log.exception("looking for what is to be told failed")
        finally:
            connection.close()
