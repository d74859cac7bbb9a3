"""The lock and saved position that let one process at a time scan for events to notify about.

The lock applies across all hosts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models.functions import Now

from jobs.models import Instance
from jobs.models.instance import instance_key

SAVE_INTERVAL = timedelta(minutes=1)
# A job's completed_at is the start of the transaction that finished it, but the row only becomes visible at
# commit. Each scan therefore overlaps the previous one.
OVERLAP = timedelta(minutes=5)


@dataclass(frozen=True)
class Watermark:
    """The time range of one scan for events to notify about.

    `last` is the time up to which finished jobs were already scanned, or None.
    """

    now: datetime
    last: datetime | None

    @property
    def since(self) -> datetime:
        return (self.last or self.now) - OVERLAP

    def advance(self) -> None:
        """Record that finished jobs have been scanned for notifications up to `now`.

        The time is saved at most once a minute, to avoid a write every few seconds.
        """
        if self.last is None or self.now - self.last > SAVE_INTERVAL:
            Instance.objects.update(notified_until=self.now)


@contextmanager
def lock_watermark(*, wait: bool = False) -> Iterator[Watermark | None]:
    """Lock the scan for notification events in a transaction, and yield the scan's time range.

    If another process holds the lock, yield None, or wait for it if `wait` is true.
    """
    instance_key()
    with transaction.atomic():
        rows = Instance.objects.select_for_update(skip_locked=not wait).annotate(now=Now())
        found = rows.values_list("now", "notified_until").first()
        yield Watermark(*found) if found else None
