"""The plan of a chaos run, derived from a seed in advance so that it is reproducible."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass

# The ranges, in seconds, of periods with faults and of the calm periods in which jobs can finish.
SPELL, CALM = (12.0, 30.0), (6.0, 12.0)
FAULT_GAP, ACT_GAP = (0.4, 2.4), (0.1, 0.9)
FIRST_FAULT = 8.0  # Seconds until the first jobs are running.


@dataclass(frozen=True)
class Event:
    """A fault or action that starts `at` seconds into the run.

    `dice` is its own random number generator, so the choices and timing of other events do not affect it.
    """

    at: float
    kind: str  # "fault" or "act"
    name: str
    dice: random.Random


def plan(seed: int, seconds: float, faults: Mapping[str, float], acts: Mapping[str, float]) -> list[Event]:
    """Return the events of a run in chronological order.

    Faults come in bursts with calm periods between them, and user actions continue throughout. `faults` and
    `acts` give the relative frequency of each. Every fault is planned once before any is chosen by frequency.
    """
    return sorted([*_faults(seed, seconds, faults), *_acts(seed, seconds, acts)], key=lambda event: event.at)


def _acts(seed: int, seconds: float, weights: Mapping[str, float]) -> list[Event]:
    dice, at, found = _dice(seed, "acts"), 0.0, list[Event]()
    while weights and (at := at + dice.uniform(*ACT_GAP)) < seconds:
        (name,) = dice.choices(list(weights), list(weights.values()))
        found.append(Event(at, "act", name, _dice(seed, f"act {len(found)}")))
    return found


def _faults(seed: int, seconds: float, weights: Mapping[str, float]) -> list[Event]:
    dice, found = _dice(seed, "faults"), list[Event]()
    names = list(weights)
    dice.shuffle(names)
    at, calm = FIRST_FAULT, FIRST_FAULT + dice.uniform(*SPELL)
    while names and (at := at + dice.uniform(*FAULT_GAP)) < seconds:
        if at > calm:
            at += dice.uniform(*CALM)
            calm = at + dice.uniform(*SPELL)
        first = len(found) < len(names)
        name = names[len(found)] if first else dice.choices(names, [weights[one] for one in names])[0]
        found.append(Event(at, "fault", name, _dice(seed, f"fault {len(found)}")))
    return [event for event in found if event.at < seconds]


def _dice(seed: int, what: str) -> random.Random:
    return random.Random(f"{seed}/{what}")  # noqa: S311  # Reproducible, not secret.
