"""Joining the drops, truncations and changed definitions of one command into one incident."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta

from jobs.alarms.incidents import Incident
from pgbr.util.text import join_first

QUIET = timedelta(seconds=10)  # A pause of this length ends a burst.


@dataclass
class Burst(Incident):
    """It has the ID and the time of its first incident, and the `points` and `tables` of all."""

    joined: list[Incident] = field(default_factory=list)

    def __str__(self) -> str:
        effects = [self.statements] if self.points else []
        for part in self.parts:
            if part.transaction:
                effects.append(part.transaction.summary)
        return f"Several transactions: {join_first(effects, 2, '; ')}"

    @property
    def members(self) -> list[Incident]:
        return self.joined


def in_bursts(incidents: Iterable[Incident]) -> list[Incident]:
    """Return the incidents newest first, with a `Burst` in place of those that form one."""
    groups: list[list[Incident]] = []
    latest: dict[object, list[Incident]] = {}
    for incident in sorted(incidents, key=lambda each: each.time):
        if incident.is_routine or not incident.changes_tables:
            groups.append([incident])
            continue
        point = incident.point
        key = (
            point.server_id,
            point.timeline,
            point.database_name,
            incident.restored_at,
            incident.is_dismissed,
        )
        if key not in latest or incident.time - latest[key][-1].time > QUIET:
            latest[key] = []
            groups.append(latest[key])
        latest[key].append(incident)
    return [_joined(group) for group in reversed(groups)]


def _joined(members: list[Incident]) -> Incident:
    first = members[0]
    if len(members) == 1:
        return first
    burst = Burst(first.point, [], first.transaction, first.restored_at, joined=members)
    burst.is_dismissed = first.is_dismissed
    burst.is_repeat = all(member.is_repeat for member in members)
    for member in members:
        burst.points += member.points
        burst.tables += member.tables
    return burst
