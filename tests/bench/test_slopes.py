from __future__ import annotations

import random

import pytest

from bench.slopes import MIN_POINTS, Point, fit_trend, floor, slope

DICE = random.Random(7)  # noqa: S311 - to be repeated, not to be secret
TIMES = [10.0 * number for number in range(120)]  # twenty minutes
NOISE = [DICE.uniform(0, 0.2) for _ in TIMES]


def points(*values: float) -> list[Point]:
    return list(zip(TIMES, values, strict=False))


def test_trend_slope_is_reported_per_ten_minutes() -> None:
    assert slope(points(*(50 + at / 600 * 1.5 for at in TIMES))) == pytest.approx(1.5)


def test_trend_of_pure_noise_is_flat() -> None:
    seen = fit_trend(points(*(100 + noise for noise in NOISE)))
    assert abs(seen.slope) < 0.1
    assert seen.start == pytest.approx(100.1, abs=0.1)
    assert seen.end == pytest.approx(100.1, abs=0.1)


def test_trend_analysis_detects_steady_growth_despite_noise() -> None:
    seen = fit_trend(points(*(100 + at / 600 * 2 + noise for at, noise in zip(TIMES, NOISE, strict=True))))
    assert seen.slope == pytest.approx(2, abs=0.1)
    assert seen.described(1.0).startswith("grows: +")


def test_trend_analysis_reports_a_single_jump_and_its_time() -> None:
    seen = fit_trend(points(*(100 + 3 * (at >= 500) + noise for at, noise in zip(TIMES, NOISE, strict=True))))
    assert seen.slope > 1
    assert seen.described(1.0).startswith("one step of 3.0")
    assert seen.step_at == 500
    assert seen.beside == pytest.approx(0, abs=0.1)


def test_trend_analysis_reports_growth_that_has_leveled_off() -> None:
    seen = fit_trend(points(*(100 + min(at, 550) / 600 * 5 for at in TIMES)))
    assert seen.slope > 1
    assert seen.described(1.0).startswith("leveled off")


def test_rolling_minimum_reveals_steady_growth_under_spikes() -> None:
    busy = [10 + at / 600 * 2 + (DICE.randrange(1, 9) if DICE.random() < 0.6 else 0) for at in TIMES]
    assert slope(floor(points(*busy), 6)) == pytest.approx(2, abs=0.5)


def test_trend_analysis_refuses_too_few_samples() -> None:
    with pytest.raises(ValueError, match="too few"):
        fit_trend(points(*range(MIN_POINTS - 1)))
