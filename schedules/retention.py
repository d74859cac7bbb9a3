"""Pure functions that decide which of a schedule's backups in one storage are kept, and why.

Only good copies of completed backups are candidates, so a failed run never counts as a kept backup. As in
restic and borg, a period (an hour, day, ISO week, month or year in the schedule's time zone) counts only if
it has a backup. "7 daily" keeps the newest backup of each of the last seven days that have one, however long
ago.

A schedule whose options changed has backups of several scopes. Each backup competes only with those of at
least its own coverage, so a schema-only backup never takes the place of a full one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any
from uuid import UUID

from pgbr.postgres.dump.scope import Coverage

NEWEST_REASON = "the newest successful backup"
NEWEST_REASON_BY_COVERAGE = {
    Coverage.FULL: "the newest full backup",
    Coverage.SOME_DATA: "the newest backup with data",
}
TESTED_REASON = "the last tested backup"
PINNED_REASON = "pinned"
ALARMED_REASON = "unacknowledged anomaly alert"


@dataclass(frozen=True)
class Period:
    """A kind of retention period.

    Given a time in the schedule's time zone, `of` returns a key that identifies its period and `name` returns
    a label.
    """

    plural: str
    of: Callable[[datetime], tuple[object, ...]]
    name: Callable[[datetime], str]


# An hour that repeats when the clocks go back counts as two periods, because the UTC offsets differ.
PERIODS = {
    "hourly": Period(
        "hours", lambda at: (at.date(), at.hour, at.utcoffset()), lambda at: f"{at:%Y-%m-%d %H}:00"
    ),
    "daily": Period("days", lambda at: (at.date(),), lambda at: f"{at:%Y-%m-%d}"),
    "weekly": Period("weeks", lambda at: tuple(at.isocalendar()[:2]), lambda at: f"week {at:%G-W%V}"),
    "monthly": Period("months", lambda at: (at.year, at.month), lambda at: f"{at:%Y-%m}"),
    "yearly": Period("years", lambda at: (at.year,), lambda at: f"{at:%Y}"),
}


@dataclass(frozen=True)
class Policy:
    """A set of retention rules. None or 0 disables a rule.

    `keep_days` is an age in days of 24 hours and `keep_bytes` is a size limit. The other rules are counts.
    """

    keep_last: int | None = None
    keep_days: int | None = None
    keep_hourly: int | None = None
    keep_daily: int | None = None
    keep_weekly: int | None = None
    keep_monthly: int | None = None
    keep_yearly: int | None = None
    keep_bytes: int | None = None

    @property
    def is_set(self) -> bool:
        """Return whether any rule is set. Without rules, every backup is kept."""
        return any(vars(self).values())

    @property
    def has_selection_rules(self) -> bool:
        """Return whether any retention rule besides the size limit is set.

        Without such a rule, the size limit applies to all backups.
        """
        return any(value for name, value in vars(self).items() if name != "keep_bytes")

    def may_keep_less_than(self, other: Policy) -> bool:
        """Return whether this policy adds a limit that `other` lacks, or lowers or drops one of its rules."""
        if self.keep_bytes and (not other.keep_bytes or self.keep_bytes < other.keep_bytes):
            return True
        if not (self.has_selection_rules and other.has_selection_rules):
            return self.has_selection_rules
        rules = vars(self).keys() - {"keep_bytes"}
        return any((getattr(self, name) or 0) < (getattr(other, name) or 0) for name in rules)

    @classmethod
    def of(cls, row: Any) -> Policy:
        """Return the policy of a row that has the columns of `schedules.models.Keeping`."""
        return cls(**{each.name: getattr(row, each.name) or None for each in fields(cls)})


@dataclass(frozen=True)
class Candidate:
    """A good copy of a completed backup, as input to a retention decision.

    `taken_at` is the backup's scheduled time, or else its start time, as an aware datetime. `size` is in
    bytes. `tested` means that it passed a drill; the newest such candidate is always kept. So is a newer
    one that is `tested_with_gaps`, because some databases never get a better result. `alarmed` means that it
    has an unacknowledged anomaly alert.
    """

    id: UUID
    taken_at: datetime
    size: int
    pinned: bool = False
    tested: bool = False
    alarmed: bool = False
    coverage: Coverage = Coverage.FULL
    tested_with_gaps: bool = False

    @property
    def hold_reasons(self) -> list[str]:
        """Return why no retention rule may delete this backup: it is pinned, or has an anomaly alert."""
        holds = {PINNED_REASON: self.pinned, ALARMED_REASON: self.alarmed}
        return [reason for reason, applies in holds.items() if applies]


@dataclass(frozen=True)
class RetentionDecision:
    """The backups to keep, with the reasons, and those to delete. Both are ordered newest first."""

    keep: dict[UUID, list[str]] = field(default_factory=dict)
    delete: list[UUID] = field(default_factory=list)


def apply_policy(
    candidates: Iterable[Candidate], policy: Policy, now: datetime, zone: tzinfo
) -> RetentionDecision:
    """Decide which backups a retention policy keeps and which it deletes.

    A backup is kept if any rule keeps it. Pinned backups, those with an unacknowledged alarm, the newest one
    and the newest `tested` one (it passed a drill) are always kept. The size limit is applied last: the
    oldest of the other backups are deleted until the total fits. A policy without rules keeps everything.

    A stricter policy never keeps more. Without a size limit, lowering a count or removing one of several
    rules keeps a subset of what was kept before. So does lowering the size limit under the same rules.
    """
    ordered = sorted(candidates, key=lambda each: (each.taken_at.astimezone(UTC), each.id), reverse=True)
    reasons: dict[UUID, list[str]] = {}
    protected: set[UUID] = set()
    for coverage in {each.coverage for each in ordered}:
        competing = [each for each in ordered if each.coverage >= coverage]
        found = _keep_reasons(competing, policy, now, zone)
        if competing[0] is not ordered[0] and coverage in NEWEST_REASON_BY_COVERAGE:
            found[competing[0].id][0] = NEWEST_REASON_BY_COVERAGE[coverage]
        reasons |= {each.id: found[each.id] for each in competing if each.coverage == coverage}
        protected |= {competing[0].id, *_last_tested(competing)}
    if policy.keep_bytes:
        _apply_size_limit(ordered, reasons, policy.keep_bytes, protected)
    keep = {each.id: reasons[each.id] for each in ordered if reasons[each.id]}
    return RetentionDecision(keep, [each.id for each in ordered if each.id not in keep])


def _keep_reasons(
    ordered: list[Candidate], policy: Policy, now: datetime, zone: tzinfo
) -> dict[UUID, list[str]]:
    reasons: dict[UUID, list[str]] = {each.id: each.hold_reasons for each in ordered}
    reasons[ordered[0].id].insert(0, NEWEST_REASON)
    for tested in _last_tested(ordered):
        reasons[tested].append(TESTED_REASON)
    if not policy.has_selection_rules:
        reason = "within the size limit" if policy.keep_bytes else "no retention policy"
        for found in reasons.values():
            found.append(reason)
        return reasons
    for number, each in enumerate(ordered[: policy.keep_last or 0], 1):
        reasons[each.id].append(f"{number} of the last {policy.keep_last}")
    if policy.keep_days:
        unit = "day" if policy.keep_days == 1 else "days"
        for each in ordered:
            if (now - each.taken_at) / timedelta(days=1) < policy.keep_days:
                reasons[each.id].append(f"newer than {policy.keep_days} {unit}")
    for label, period in PERIODS.items():
        _keep_newest_per_period(ordered, reasons, getattr(policy, f"keep_{label}") or 0, period, zone)
    return reasons


def _last_tested(ordered: list[Candidate]) -> set[UUID]:
    """Return the newest backup that passed a drill, and the newest that passed with or without gaps."""
    passed = [each.id for each in ordered if each.tested]
    restored = [each.id for each in ordered if each.tested or each.tested_with_gaps]
    return {*passed[:1], *restored[:1]}


def _keep_newest_per_period(
    ordered: list[Candidate], reasons: dict[UUID, list[str]], count: int, period: Period, zone: tzinfo
) -> None:
    seen: set[tuple[object, ...]] = set()
    for each in ordered:
        if len(seen) == count:
            return
        local = each.taken_at.astimezone(zone)
        found = period.of(local)
        if found not in seen:
            seen.add(found)
            reasons[each.id].append(
                f"newest of {period.name(local)} ({len(seen)} of {count} {period.plural})"
            )


def _apply_size_limit(
    ordered: list[Candidate], reasons: dict[UUID, list[str]], max_bytes: int, protected: set[UUID]
) -> None:
    """Expire the oldest unprotected backups until the rest fit into `max_bytes`.

    A backup is expired by emptying its entry in `reasons`, the reasons to keep each backup.
    """
    total = sum(each.size for each in ordered if reasons[each.id])
    for each in reversed(ordered):
        if total <= max_bytes:
            return
        if reasons[each.id] and not each.hold_reasons and each.id not in protected:
            total -= each.size
            reasons[each.id] = []
