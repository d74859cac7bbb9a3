"""Facts that a worker reports about its host, for diagnostics that run on another host."""

from __future__ import annotations

import os
import resource
import shutil
import socket
from datetime import UTC, datetime, timedelta
from typing import Any

from django.conf import settings
from django.db import connection

from jobs.host.identity import home_name
from jobs.models import WorkerProcess
from jobs.models.worker import UPKEEP
from pgbr.version import fingerprint


def report_host_facts() -> int:
    """Store the host facts in this process's worker_processes row, if the row exists yet.

    This upkeep task is separate from the heartbeat, so that a hung file system cannot delay heartbeats.
    """
    own_row = WorkerProcess.objects.filter(host=socket.gethostname(), pid=os.getpid(), role=UPKEEP)
    return own_row.update(facts=host_facts())


def host_facts() -> dict[str, Any]:
    """Return diagnostic facts about this worker's host as a JSON-compatible dictionary.

    - `code`: the fingerprint of the loaded source code.
    - `home`: the identifier of this host's PGBR_HOME (see `jobs.host.identity`).
    - `clock_ahead`: the seconds by which the local clock is ahead of the database's.
    - `open_files`: the limit on open files.
    - `scratch`, `scratch_free`: the temporary directory and its free bytes (None if unknown).
    """
    return {
        "code": fingerprint(),
        "home": home_name(),
        "clock_ahead": clock_ahead(),
        "open_files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "scratch": str(settings.SCRATCH_FOLDER),
        "scratch_free": _scratch_free_bytes(),
    }


def clock_ahead() -> float:
    """Return the seconds by which this host's clock is ahead of the database's."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT clock_timestamp()")
        row = cursor.fetchone()
    offset: timedelta = datetime.now(UTC) - row[0]
    return offset.total_seconds()


def _scratch_free_bytes() -> int | None:
    try:
        return shutil.disk_usage(settings.SCRATCH_FOLDER).free
    except OSError:
        return None
