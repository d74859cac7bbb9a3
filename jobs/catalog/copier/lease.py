"""The lease that lets one worker at a time write a copy.

Each claim has an id that is never reused, and expires unless it is renewed. A background thread renews it,
because a single storage call can take a long time (completing a large upload, or syncing to a slow disk).
Neither that thread nor the transfer keeps a database connection open.
"""

from __future__ import annotations

import logging
import threading
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.catalog.storages import unreachable_storage_ids
from jobs.metadata.connections import release_connection
from jobs.metadata.sql import fetch_rows
from jobs.models import BackupCopy, BackupJob
from jobs.models.storage import CopyState
from pgbr.util import shutdown
from pgbr.util.threads import run_alongside

LEASE_SECONDS = 120.0
RENEW_SECONDS = 20.0
UNFINISHED_STATES = (CopyState.WRITING, CopyState.FAILED)

# ARRAY() evaluates the subquery once, so that LIMIT is respected (see `jobs.queue.sql`). Copies with the
# fewest failures come first, so that one that always fails does not block the others. Among those, the newest
# backup comes first, because it is needed most.
CLAIM_SQL = """
UPDATE backup_copies
SET claim_id = gen_random_uuid(), next_attempt_at = statement_timestamp() + make_interval(secs => %(seconds)s)
WHERE id = ANY(ARRAY(
    SELECT copy.id
    FROM backup_copies AS copy
    JOIN backup_jobs AS backup ON backup.id = copy.backup_id
    WHERE copy.state IN ('writing', 'failed')
      AND copy.next_attempt_at <= statement_timestamp()
      AND backup.status = 'completed'
      AND backup.trashed_at IS NULL
      AND copy.storage_id <> ALL(%(away)s::uuid[])
      AND (SELECT coalesce(bool_or(source.storage_id <> ALL(%(away)s::uuid[])), true)
           FROM backup_copies AS source JOIN storages ON storages.id = source.storage_id
           WHERE source.backup_id = backup.id AND source.state = 'good' AND storages.lost_at IS NULL)
    ORDER BY copy.attempts, backup.completed_at DESC, copy.id
    FOR UPDATE OF copy SKIP LOCKED
    LIMIT 1
))
RETURNING id, claim_id
"""

log = logging.getLogger(__name__)


class LeaseLost(Exception):
    """The lease was lost: the copy is deleted, being deleted, trashed or claimed by another worker."""


@dataclass
class CopyLease:
    """A worker's exclusive, expiring right to write one backup copy to an additional storage."""

    copy_id: UUID
    claim_id: UUID
    _lost: threading.Event = field(default_factory=threading.Event)

    @property
    def row(self) -> QuerySet[BackupCopy]:
        """Return a queryset that matches the copy only while this lease may still complete it.

        Updates during the transfer use this queryset. Cleanup after it no longer matches uses `claimed`.
        """
        untrashed = BackupJob.objects.filter(id=OuterRef("backup_id"), trashed_at=None)
        return self.claimed.filter(Exists(untrashed), state__in=UNFINISHED_STATES)

    @property
    def claimed(self) -> QuerySet[BackupCopy]:
        return BackupCopy.objects.filter(id=self.copy_id, claim_id=self.claim_id)

    @property
    def lost(self) -> bool:
        return self._lost.is_set()

    def should_stop(self) -> bool:
        """Return whether the lease is lost or shutdown has begun. Poll this while waiting for a store."""
        return self.lost or shutdown.is_requested()

    def is_taken_over(self, storage_id: UUID, key: str) -> bool:
        """Return whether the stored file at `key` now belongs to a copy that is not held by this lease.

        Also return True if the metadata database cannot be queried.
        """
        return is_recorded(storage_id, key, ~Q(claim_id=self.claim_id))

    def write(self, **values: Any) -> None:
        """Update the copy's row. Raise `LeaseLost` if the lease is no longer held."""
        # Read before the update: once it has finished the copy, a concurrent renewal finds no row.
        was_lost = self.lost
        with release_connection():
            written = self.row.update(**values)
        if was_lost or not written:
            self._lost.set()
            raise LeaseLost

    def renew(self) -> None:
        """Extend the lease. Raise `LeaseLost` if it is no longer held."""
        self.write(next_attempt_at=Now() + timedelta(seconds=LEASE_SECONDS))

    def keep_alive(self) -> AbstractContextManager[None]:
        """Renew the lease in a background thread until the block exits."""
        return run_alongside(self._renew_until, "pgbr-lease")

    def _renew_until(self, over: threading.Event) -> None:
        while not over.wait(RENEW_SECONDS):
            try:
                self.renew()
            except LeaseLost:
                return
            except Error as error:  # The claim is checked once the database is reachable again.
                log.warning("could not renew the lease of a copy: %s", str(error).strip())


def is_recorded(storage_id: UUID, key: str, *conditions: Q) -> bool:
    """Return whether a copy at `key` meets the conditions, or True if the metadata database cannot tell."""
    try:
        with release_connection():
            return BackupCopy.objects.filter(*conditions, storage_id=storage_id, storage_key=key).exists()
    except Error:
        return True


def claim_next_copy() -> CopyLease | None:
    """Take a lease on the most urgent pending backup copy that this host can write, or return None.

    The lease is taken in a single autocommitted statement.
    """
    away = unreachable_storage_ids()
    found = fetch_rows(CLAIM_SQL, {"seconds": LEASE_SECONDS, "away": away})
    return CopyLease(found[0]["id"], found[0]["claim_id"]) if found else None
