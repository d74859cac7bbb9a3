"""The daily storage usage samples of the demo data."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, timedelta

from jobs.models import UsageSample
from tests.e2e.story.cast import PARTS, Part
from tests.e2e.story.clock import DAYS, Clock
from tests.e2e.story.past import History, sizes


def take(clock: Clock, history: History) -> None:
    today = clock.now.astimezone(UTC).date()
    UsageSample.objects.bulk_create(
        UsageSample(
            day=today - timedelta(days=days_ago), user=history.databases[part.name].user, bytes=sum(kept),
            storage=history.storages[place], database_name=part.name, copies=len(kept),
        )
        for part in PARTS
        if part.dump
        for place in dict.fromkeys(("", part.second))
        for days_ago, kept in _kept(part)
    )  # fmt: skip


def _kept(part: Part) -> Iterator[tuple[int, list[int]]]:
    """Yield (days ago, sizes of the backups stored on that day).

    Each day includes the preceding thirty days, or all days since the first backup.
    """
    known = sizes(part) if part.since == DAYS - 1 else sizes(part)[: part.since + 1]
    for days_ago in range(part.since + 1):
        yield days_ago, known[days_ago : days_ago + DAYS] * len(part.hours)
