from __future__ import annotations

import random

import pytest

from bench.slopes import FEWEST, Point, course, floor, slope

DICE = random.Random(7)  # noqa: S311 - to be repeated, not to be secret
TIMES = [10.0 * number for number in range(120)]  # twenty minutes
NOISE = [DICE.uniform(0, 0.2) for _ in TIMES]


def points(*values: float) -> list[Point]:
    return list(zip(TIMES, values, strict=False))


def test_a_slope_is_told_per_ten_minutes() -> None:
    assert slope(points(*(50 + at / 600 * 1.5 for at in TIMES))) == pytest.approx(1.5)


def test_noise_is_no_slope() -> None:
    seen = course(points(*(100 + noise for noise in NOISE)))
    assert abs(seen.slope) < 0.1
    assert seen.start == pytest.approx(100.1, abs=0.1)
    assert seen.end == pytest.approx(100.1, abs=0.1)


def test_a_leak_is_called_one_however_much_noise_lies_on_it() -> None:
    seen = course(points(*(100 + at / 600 * 2 + noise for at, noise in zip(TIMES, NOISE, strict=True))))
    assert seen.slope == pytest.approx(2, abs=0.1)
    assert seen.described(1.0).startswith("grows: +")


def test_one_step_is_told_with_its_moment() -> None:
    seen = course(points(*(100 + 3 * (at >= 500) + noise for at, noise in zip(TIMES, NOISE, strict=True))))
    assert seen.slope > 1
    assert seen.described(1.0).startswith("one step of 3.0")
    assert seen.step_at == 500
    assert seen.beside == pytest.approx(0, abs=0.1)


def test_what_has_come_to_rest_is_told_as_that() -> None:
    seen = course(points(*(100 + min(at, 550) / 600 * 5 for at in TIMES)))
    assert seen.slope > 1
    assert seen.described(1.0).startswith("leveled off")


def test_jobs_in_flight_do_not_hide_what_stays_below_them() -> None:
    busy = [10 + at / 600 * 2 + (DICE.randrange(1, 9) if DICE.random() < 0.6 else 0) for at in TIMES]
    assert slope(floor(points(*busy), 6)) == pytest.approx(2, abs=0.5)


def test_few_figures_say_nothing() -> None:
    with pytest.raises(ValueError, match="too few"):
        course(points(*range(FEWEST - 1)))
