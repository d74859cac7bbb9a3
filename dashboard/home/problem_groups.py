"""The grouping of the Overview's problems by kind."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from jobs.health.problem_kinds import ProblemKind, Severity
from jobs.health.problems import Problem

MAX_EXPANDED = 3  # Larger groups of one kind are collapsed into a single line.
MAX_LISTED = 20  # The limit on items listed inside a collapsed group.


@dataclass(frozen=True)
class AttentionGroup:
    """All problems of one kind."""

    kind: ProblemKind
    items: list[Problem]

    @property
    def collapsed(self) -> bool:
        return len(self.items) > MAX_EXPANDED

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
