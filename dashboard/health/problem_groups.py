"""The grouping of the Overview's problems by kind."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from dashboard.health.problem_kinds import ProblemKind, Severity
from dashboard.health.problems import Problem
from pgbr.util.text import pluralize

MAX_OPEN = 3  # A larger group starts closed, however severe it is.
MAX_LISTED = 20  # The limit on items listed inside a collapsed group.


@dataclass(frozen=True)
class AttentionGroup:
    """All problems of one kind."""

    kind: ProblemKind
    items: list[Problem]

    @property
    def collapsed(self) -> bool:
        return len(self.items) > 1

    @property
    def is_open(self) -> bool:
        return self.kind.level is Severity.BAD and len(self.items) <= MAX_OPEN

    @property
    def listed(self) -> list[Problem]:
        return self.items[:MAX_LISTED]

    @property
    def unlisted(self) -> int:
        return max(len(self.items) - MAX_LISTED, 0)

    @property
    def common_detail(self) -> str:
        """Return the detail text that all items share, or "" if they differ."""
        details = {item.detail for item in self.items}
        return details.pop() if len(details) == 1 else ""

    @property
    def common_advice(self) -> str:
        """Return the advice that all items share, or "" if it differs."""
        advice = {item.advice for item in self.items}
        return advice.pop() if len(advice) == 1 else ""


def count_groups(groups: Iterable[AttentionGroup]) -> str:
    """Return a phrase such as "1 problem and 2 warnings", or "" if there are only hints."""
    counts = Counter(group.kind.label.lower() for group in groups if group.kind.level is not Severity.NOTE)
    return " and ".join(pluralize(number, noun) for noun, number in counts.items())


def group_by_kind(items: Iterable[Problem]) -> list[AttentionGroup]:
    """Group problems by kind, most severe first, keeping the input order within a severity."""
    kinds: dict[ProblemKind, list[Problem]] = {}
    for item in items:
        kinds.setdefault(item.kind, []).append(item)
    order = list(Severity)
    return sorted(
        (AttentionGroup(kind, found) for kind, found in kinds.items()),
        key=lambda group: order.index(group.kind.level),
    )
