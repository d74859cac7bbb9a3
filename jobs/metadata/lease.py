"""Leases, which let one worker at a time work on a row, and the loop of the upkeep tasks that take them.

A lease is a deadline in a timestamp column. Other workers skip the row until the deadline has passed, so a
worker that dies delays the work but never blocks it. A worker that was paused can outlive its lease. Where
that matters, it writes through a fence: a queryset that matches the row only while the work is still its own.

Deletion is fenced by `attempts`, and copying (`jobs.catalog.copier.lease`) by `claim_id`. Keep the meaning of
these columns, because workers of the previous version use them too.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from django.db import transaction
from django.db.models import Model, QuerySet
from django.db.models.functions import Now

from pgbr.util import shutdown


@dataclass(frozen=True)
class Lease:
    """A kind of lease, which reserves a row for `duration` by writing to `column`.

    For periodic work, the column holds the time of the last run, and the row is due `interval` later. The
    deadline is then stored backdated by `interval`.
    """

    column: str
    duration: timedelta
    interval: timedelta = timedelta(0)

    def take_next[Row: Model](self, due: QuerySet[Row], *, no_key: bool = False, **values: Any) -> Row | None:
        """Lease the first unlocked row of `due` and set `values` on it. Return None if there is none.

        The row is returned as it was before the update. `no_key` selects FOR NO KEY UPDATE as the row lock.
        """
        with transaction.atomic():
            row = due.select_for_update(of=("self",), skip_locked=True, no_key=no_key).first()
            if row is not None:
                self.renew(due.model._default_manager.filter(pk=row.pk), **values)
        return row

    def renew(self, fence: QuerySet[Any], **values: Any) -> bool:
        """Extend a row's lease to `duration` from now, and return whether the row was updated.

        `fence` is a queryset that matches the row only while the work is still the caller's. `values` are set
        too.
        """
        return self.retry_later(fence, self.duration, **values)

    def retry_later(self, fence: QuerySet[Any], delay: timedelta, **values: Any) -> bool:
        """Make a leased row due again after `delay`, and return whether the row was updated.

        `fence` is a queryset that matches the row only while the work is still the caller's. `values` are set
        too.
        """
        return bool(fence.update(**{self.column: Now() - self.interval + delay}, **values))


class Unfinished(int):
    """The count that an upkeep task returns in order to continue once the other tasks have had a turn."""


def take_until_round_ends[Work](take: Callable[[], Work | None], seconds: float) -> Iterator[Work]:
    """Yield work items from `take` until there are none, `seconds` have passed or shutdown begins.

    `take` leases the next item, or returns None. The limits are checked before each call, so nothing is
    leased and then left undone.
    """
    until = time.monotonic() + seconds
    while time.monotonic() < until and not shutdown.is_requested():
        work = take()
        if work is None:
            return
        yield work
