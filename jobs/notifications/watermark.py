"""The lock and watermark that let one process at a time, on any host, scan for events."""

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


@dataclass(frozen=True)
class Watermark:
    """One scan for events. `last` is the time up to which finished jobs were scanned, or None."""

    now: datetime
    last: datetime | None

    def advance(self) -> None:
        """Advance the watermark to `now`, at most once a minute to avoid a write every few seconds."""
        if self.last is None or self.now - self.last > SAVE_INTERVAL:
            Instance.objects.update(notified_until=self.now)


@contextmanager
def lock_watermark(*, wait: bool = False) -> Iterator[Watermark | None]:
    """Hold the scan lock in a transaction, and yield the scan's times.

    If another process holds the lock, yield None, or wait for it if `wait` is true.
    """
    instance_key()
    with transaction.atomic():
        rows = Instance.objects.select_for_update(skip_locked=not wait).annotate(now=Now())
        found = rows.values_list("now", "notified_until").first()
        if found is None:
            yield None
            return
        yield Watermark(*found)
