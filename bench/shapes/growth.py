"""The growth of a step's costs from the small to the large input, and what is wrong with it."""

from __future__ import annotations

from dataclasses import dataclass

Cost = dict[str, float]

PARTIES = ("worker", "command", "web", "tools", "server", "metadata")  # whose CPU time is measured
FACTOR = 10
MAX_GROWTH = 12
# A difference to the fixed cost counts as at least this much, because a smaller one is noise.
MIN_SECONDS, MIN_MEGABYTES, MIN_TRIPS = 0.1, 10, 10
MIN_SHARE_OF_FIXED = 0.2
MAX_TRIPS_PER_UNIT = 0.5


@dataclass(frozen=True)
class Line:
    """One step. The parties' CPU seconds, the MB and the round trips are those of the large input."""

    shape: str
    step: str
    seconds: float
    worker: float
    command: float
    web: float
    tools: float
    server: float
    metadata: float
    cpu_growth: float
    memory: int
    memory_growth: float
    trips: int
    trips_growth: float
    trips_each: float
    tool_trips: int
    marks: str


def growth(amounts: list[float], noise: float) -> float:
    """Return how many times larger a cost is at the large input, without the fixed cost. Linear gives 10."""
    fixed, small, large = amounts
    added = max(small - fixed, noise, fixed * MIN_SHARE_OF_FIXED)
    return round(max(large - fixed, 0) / added, 1)


def compare(shape: str, step: str, costs: list[Cost], added_units: int) -> Line:
    """Compare the three costs of a step. The large input has `added_units` more than the small one."""
    _, small, large = costs
    noises = dict.fromkeys(PARTIES, MIN_SECONDS) | {"memory": MIN_MEGABYTES, "trips": MIN_TRIPS}
    growths = {}
    marks = []
    for name, noise in noises.items():
        growths[name] = growth([cost[name] for cost in costs], noise)
        if growths[name] > MAX_GROWTH:
            marks.append(f"{name} x{growths[name]:.0f}")
    added_trips = large["trips"] - small["trips"]
    totals = [sum(cost[party] for party in PARTIES) for cost in costs]
    return Line(
        shape=shape,
        step=step,
        **{name: large[name] for name in ("seconds", *PARTIES)},
        cpu_growth=growth(totals, MIN_SECONDS),
        memory=round(large["memory"]),
        memory_growth=growths["memory"],
        trips=round(large["trips"]),
        trips_growth=growths["trips"],
        trips_each=round(added_trips / added_units, 1) if added_trips > MIN_TRIPS else 0,
        tool_trips=round(large["tool trips"]),
        marks=", ".join(marks),
    )
