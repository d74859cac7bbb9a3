"""Trend analysis of a time series: its slope and the shape of its growth."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import fmean, median

SLOPE_SECONDS = 600.0  # Seconds. Slopes are reported per ten minutes.
SHARE = 10  # The start and end values are the medians of the first and last 1/SHARE of the points.
MIN_POINTS = 12

Point = tuple[float, float]  # (seconds, value)


@dataclass(frozen=True)
class Trend:
    """The trend of a time series. All slopes are per ten minutes.

    `slope` is the least-squares slope, and `late` is the slope of the second half alone. `step` is the height
    of the single jump that best explains the data, `step_at` is its time in seconds, and `beside` is the
    slope that remains without it.
    """

    start: float
    end: float
    slope: float
    late: float
    step: float
    step_at: float
    beside: float

    def described(self, limit: float) -> str:
        """Describe growth of at least `limit` as a single step, a finished rise or a continuing rise."""
        if self.beside < limit / 2 and self.step > 0:
            return f"one step of {self.step:.2f} after {self.step_at:.0f} s, {self.beside:+.2f} otherwise"
        if self.late < limit / 2:
            return f"leveled off: {self.late:+.2f} in the last half"
        return f"grows: {self.late:+.2f} in the last half"


def fit_trend(points: Sequence[Point]) -> Trend:
    """Return the trend of the points. Raise `ValueError` if there are fewer than `MIN_POINTS`."""
    if len(points) < MIN_POINTS:
        raise ValueError(f"{len(points)} samples are too few to distinguish a trend from noise")
    values = [value for _, value in points]
    few = max(1, len(values) // SHARE)
    step, at, beside = _step(points)
    return Trend(
        start=median(values[:few]),
        end=median(values[-few:]),
        slope=slope(points),
        late=slope(points[len(points) // 2 :]),
        step=step,
        step_at=at,
        beside=beside,
    )


def floor(points: Sequence[Point], count: int) -> list[Point]:
    """Return the rolling minimum over the last `count` points."""
    lowest = [min(value for _, value in points[: at + 1][-count:]) for at in range(len(points))]
    return [(when, value) for (when, _), value in zip(points, lowest, strict=True)]


def slope(points: Sequence[Point]) -> float:
    """Return the least-squares slope per ten minutes."""
    return _slope(points)[0] * SLOPE_SECONDS


def _slope(points: Iterable[Point]) -> tuple[float, float]:
    """Return the least-squares slope per second and the residual sum of squares."""
    pairs = list(points)
    at, level = fmean(when for when, _ in pairs), fmean(value for _, value in pairs)
    wide = sum((when - at) ** 2 for when, _ in pairs)
    rise = sum((when - at) * (value - level) for when, value in pairs) / wide
    return rise, sum((value - level - rise * (when - at)) ** 2 for when, value in pairs)


def _step(points: Sequence[Point]) -> tuple[float, float, float]:
    """Return the height and time of the best-fitting single jump, and the slope without it."""
    least = max(3, len(points) // SHARE)
    found = (_slope(points)[1], 0.0, points[0][0], slope(points))
    for place in range(least, len(points) - least):
        rise, height = _with_step(points[:place], points[place:])
        flat = [(when, value - height * (number >= place)) for number, (when, value) in enumerate(points)]
        found = min(found, (_slope(flat)[1], height, points[place][0], rise * SLOPE_SECONDS))
    return found[1:]


def _with_step(before: Sequence[Point], after: Sequence[Point]) -> tuple[float, float]:
    """Fit two parallel lines and return their slope and the offset of the second from the first."""
    centres = [(fmean(w for w, _ in part), fmean(v for _, v in part)) for part in (before, after)]
    parts = list(zip((before, after), centres, strict=True))
    wide = sum((when - at) ** 2 for part, (at, _) in parts for when, _ in part)
    rise = sum((when - at) * (value - level) for part, (at, level) in parts for when, value in part) / wide
    (at, level), (later, higher) = centres
    return rise, higher - level - rise * (later - at)
