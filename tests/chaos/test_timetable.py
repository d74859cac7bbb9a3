"""What a chaos run does follows from its seed alone."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

from tests.chaos.timetable import Event, plan

FAULTS = {f"fault {n}": 1.0 + n for n in range(20)}
ACTS = {"often": 9.0, "seldom": 1.0}


def shown(events: list[Event]) -> list[tuple[float, str, str, float]]:
    return [(event.at, event.kind, event.name, event.dice.random()) for event in events]


def test_a_seed_always_plans_the_same_and_another_one_something_else() -> None:
    first = shown(plan(7, 120, FAULTS, ACTS))
    assert first == shown(plan(7, 120, FAULTS, ACTS))
    assert first != shown(plan(8, 120, FAULTS, ACTS))


def test_a_longer_run_begins_as_a_shorter_one_does() -> None:
    longer = plan(7, 300, FAULTS, ACTS)
    assert shown(plan(7, 120, FAULTS, ACTS)) == shown([event for event in longer if event.at < 120])


def test_faults_of_which_none_comes_do_not_change_what_people_do() -> None:
    acts = [event for event in plan(7, 120, FAULTS, ACTS) if event.kind == "act"]
    assert shown(acts) == shown(plan(7, 120, {}, ACTS))


def test_each_fault_comes_once_before_any_comes_again() -> None:
    names = [event.name for event in plan(7, 300, FAULTS, ACTS) if event.kind == "fault"]
    assert sorted(names[: len(FAULTS)]) == sorted(FAULTS)
    assert Counter(names).total() > len(FAULTS)


def test_between_spells_of_trouble_there_is_calm() -> None:
    times = [event.at for event in plan(7, 300, FAULTS, {})]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert max(gaps) > 6
    assert times == sorted(times)
