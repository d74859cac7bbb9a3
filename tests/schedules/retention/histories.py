"""Builds backup histories for the retention tests."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from uuid import UUID
from zoneinfo import ZoneInfo

from schedules.retention import Candidate, Policy, apply_policy

KATHMANDU, UTC_ZONE = ZoneInfo("Asia/Kathmandu"), ZoneInfo("UTC")
NOW = datetime(2026, 3, 20, 12, 0, tzinfo=UTC)
DAY = timedelta(days=1)


def history(*moments: datetime, size: int = 10, pinned: tuple[int, ...] = ()) -> list[Candidate]:
    """Candidates with the ids 1, 2, … in this order."""
    return [
        Candidate(UUID(int=number), moment, size, number in pinned)
        for number, moment in enumerate(moments, 1)
    ]


def kept(
    candidates: list[Candidate], policy: Policy, *, now: datetime = NOW, zone: ZoneInfo = UTC_ZONE
) -> list[int]:
    decision = apply_policy(candidates, policy, now, zone)
    assert {*decision.keep, *decision.delete} == {each.id for each in candidates}
    assert not decision.keep.keys() & set(decision.delete)
    return sorted(found.int for found in decision.keep)


def daily(count: int, *, until: datetime = NOW) -> list[Candidate]:
    """One a day, the oldest first, the last at `until`."""
    return history(*(until - DAY * ago for ago in reversed(range(count))))
