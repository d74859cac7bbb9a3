"""Taking jobs from a queue."""

from __future__ import annotations

import logging

from django.db.utils import DataError, IntegrityError, OperationalError

from jobs.queue import notify, sql
from jobs.queue.locks import is_lock_timeout, lock_timeout
from jobs.queue.rows import Job, as_job, rows

log = logging.getLogger(__name__)


@lock_timeout()
def claim(queue: str, slots: int, worker: str) -> list[Job]:
    """At most `slots` due jobs of `queue`, oldest due first, now held by `worker` under fresh claim ids, and
    running as far as their history rows say.

    Must run outside a transaction: the claim counts from the moment this returns.
    """
    if slots <= 0:
        return []
    parameters = {"queue": queue, "slots": slots, "worker": worker, "channel": notify.EVENTS}
    try:
        found = rows(sql.CLAIM_AND_BEGIN[queue], parameters)
    except (IntegrityError, DataError, OperationalError) as error:
        if isinstance(error, OperationalError) and not is_lock_timeout(error):
            raise
        # One job for which no row can be written must not hold up the others: each writes its own.
        log.warning("jobs are claimed without their history rows: %s", str(error).strip())
        return [as_job(row, worker) for row in rows(sql.CLAIM, parameters)]
    return [as_job(row, worker, begun=True) for row in found]
