"""Skipping a job whose rows another session has locked, so that other jobs are not delayed."""

from __future__ import annotations

import logging
from collections.abc import Callable

from django.db import connection, transaction
from django.db.utils import OperationalError

from jobs.db.locks import is_lock_timeout
from jobs.queue.job import Job

log = logging.getLogger(__name__)


def write_unless_locked(job: Job, write: Callable[[], None]) -> bool:
    """Run a job's database write in a savepoint, and return whether it succeeded.

    If it times out on a lock, roll back only that write and return False.
    """
    try:
        with transaction.atomic():
            write()
            # Deferred foreign keys lock rows too. At COMMIT, a timeout would fail the whole transaction.
            connection.check_constraints()
    except OperationalError as error:
        if not is_lock_timeout(error):
            raise
        log.warning("job skipped for now: another session has locked one of its rows", extra=job.log_fields)
        return False
    return True
