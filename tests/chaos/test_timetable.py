"""The plan of a chaos run depends only on its seed."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

from tests.chaos.timetable import Event, plan

FAULTS = {f"fault {n}": 1.0 + n for n in range(20)}
ACTS = {"often": 9.0, "seldom": 1.0}


def shown(events: list[Event]) -> list[tuple[float, str, str, float]]:
    return [(event.at, event.kind, event.name, event.dice.random()) for event in events]


def test_chaos_plan_is_the_same_for_one_seed_and_differs_for_another() -> None:
    first = shown(plan(7, 120, FAULTS, ACTS))
    assert first == shown(plan(7, 120, FAULTS, ACTS))
    assert first != shown(plan(8, 120, FAULTS, ACTS))


def test_longer_chaos_plan_starts_with_the_events_of_the_shorter_plan() -> None:
    longer = plan(7, 300, FAULTS, ACTS)
    assert shown(plan(7, 120, FAULTS, ACTS)) == shown([event for event in longer if event.at < 120])


def test_chaos_plan_has_the_same_user_actions_with_and_without_faults() -> None:
    acts = [event for event in plan(7, 120, FAULTS, ACTS) if event.kind == "act"]
    assert shown(acts) == shown(plan(7, 120, {}, ACTS))


def test_chaos_plan_injects_every_fault_once_before_repeating_any() -> None:
    names = [event.name for event in plan(7, 300, FAULTS, ACTS) if event.kind == "fault"]
    assert sorted(names[: len(FAULTS)]) == sorted(FAULTS)
    assert Counter(names).total() > len(FAULTS)


def test_chaos_plan_has_calm_periods_between_bursts_of_faults() -> None:
    times = [event.at for event in plan(7, 300, FAULTS, {})]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert max(gaps) > 6
    assert times == sorted(times)
