"""Sending of notifications from the web server while no upkeep process is running.

A worker cannot report that no worker is running, so the web server collects and sends notifications in that
case. With several web processes, whichever gets to a notification first sends it.
"""

from __future__ import annotations

import logging
import threading

from django.conf import settings
from django.db import Error, connection

from dashboard.health import notifying
from dashboard.health.problems import live_workers
from jobs.metadata.connections import is_outage
from jobs.models.worker import UPKEEP
from jobs.notifications import outbox

log = logging.getLogger(__name__)
_stop = threading.Event()


def start_watching() -> None:
    """Start a thread that sends notifications while no upkeep (maintenance) process is running."""
    threading.Thread(target=_run, name="lookout", daemon=True).start()


def stop_watching() -> None:
    _stop.set()


def notify_if_no_upkeep() -> None:
    """Collect and send notifications if no upkeep process is alive."""
    if live_workers(UPKEEP).exists():
        return
    notifying.collect_job_events()
    notifying.collect_problems()
    outbox.send_due()


def _run() -> None:
    while not _stop.wait(settings.STALE_SECONDS / 2):
        try:
            notify_if_no_upkeep()
        except Exception as error:
            if not (isinstance(error, Error) and is_outage(error)):  # Pages already report outages.
                log.exception("could not check for due notifications")
        finally:
            connection.close()
