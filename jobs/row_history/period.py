"""The parts of a period whose WAL is stored without a gap, each with the base backup before it."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.utils import timezone

from jobs.errors import InvalidValue, ServiceError
from jobs.models.pitr import PitrServer, WalFile
from jobs.pitr.windows import Chain, RecoveryPlan, chains_of, describe_windows, merged_windows, plan_chain
from jobs.row_history.query import HistoryQuery
from jobs.row_history.result import Gap
from jobs.times import format_time

DEFAULT_PERIOD = timedelta(days=1)
TICK = timedelta(microseconds=1)  # Commit times have this precision.
NO_WINDOW = "This is outside the recovery window, so its WAL cannot be read."
NOT_STORED = "Streaming has not stored this WAL."


@dataclass(frozen=True)
class Stretch:
    """A part of the period without a gap. `files` run from its first commit to its last."""

    since: datetime
    until: datetime
    chain: Chain
    plan: RecoveryPlan
    files: list[WalFile]

    @property
    def first_lsn(self) -> int:
        return max(self.files[0].start_lsn, self.plan.base.end_lsn)

    @property
    def end_lsn(self) -> int:
        last = self.files[-1]
        return min(last.records_end_lsn, dict(self.chain.ancestors).get(last.timeline, last.records_end_lsn))

    def timeline_at(self, lsn: int) -> int:
        for timeline, switch in self.chain.ancestors:
            if lsn < switch:
                return timeline
        return self.plan.timeline


@dataclass
class Period:
    """`stretches` are those with commits, newest first."""

    since: datetime
    until: datetime
    stretches: list[Stretch] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def plan_period(server: PitrServer, query: HistoryQuery, *, is_caught_up: bool) -> Period:
    """Raise `ServiceError` if no part of the query's period is in a window."""
    chains = chains_of(server)
    period = _bounds(server, chains, query, is_caught_up=is_caught_up)
    until, reason = period.until, NOT_STORED
    for chain in reversed(chains):  # The newest leads to the live database, also through failovers.
        if chain.end is None:
            continue
        start, end = max(period.since, chain.bases[0].consistent_at), min(until, chain.end)
        if start <= end:
            if end < until:
                period.gaps.append(Gap(end, until, reason))
            _add_stretch(period, server, chain, start, end)
            until = start - TICK
        reason = NO_WINDOW
    if until == period.until:
        windows = describe_windows(merged_windows(chains))
        raise InvalidValue("since", f"This period is outside the recovery window. Choose times {windows}.")
    if period.since <= until:
        period.gaps.append(Gap(period.since, until, NO_WINDOW))
    return period


def _bounds(server: PitrServer, chains: list[Chain], query: HistoryQuery, *, is_caught_up: bool) -> Period:
    windows = merged_windows(chains)
    if not windows:
        raise ServiceError(f"{server.name!r} has no recovery window yet. Wait for its first base backup.")
    latest = windows[-1].end
    if not is_caught_up or chains[-1].end is None:
        latest = max(latest, timezone.now())
    until = min(query.until or latest, latest)
    return Period(query.since or max(until - DEFAULT_PERIOD, windows[0].start), until)


def _add_stretch(period: Period, server: PitrServer, chain: Chain, since: datetime, until: datetime) -> None:
    base = [base for base in chain.bases if base.consistent_at <= since][-1]
    plan = plan_chain(server, chain, base)
    places = [place for place, file in enumerate(plan.files) if _has_commits(file, since, until)]
    if places:
        period.stretches.append(Stretch(since, until, chain, plan, plan.files[places[0] : places[-1] + 1]))
    if chain.not_before and since <= chain.not_before:
        period.notes.append(
            f"A failover abandoned the former primary's last WAL, up to {format_time(chain.not_before)}. Its "
            "commits are not in the database, and are not listed."
        )


def _has_commits(file: WalFile, since: datetime, until: datetime) -> bool:
    first, last = file.first_commit_at, file.last_commit_at
    return bool(first and last and first <= until and since <= last)
