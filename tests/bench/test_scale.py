"""How the scale benchmark evaluates given measurements against its targets."""

from __future__ import annotations

from typing import Any

import pytest

from bench import scale, scale_queue, scale_tick
from bench.pages import Timed
from bench.scale import Measurements
from bench.scale_databases import SizedDatabase
from bench.scale_queue import Timings
from bench.scale_workers import WorkersResult

SIZES = (0, 1000, 10_000)
NOBODY: Any = None


def timings(cases: dict[tuple[str, int], float]) -> Timings:
    return Timings({case: [taken] * 100 for case, taken in cases.items()})


def found(*, claim: float = 2.0, home: float = 100.0, queries: int = 20, lost: int = 0) -> Measurements:
    """`claim` in the largest place, of 2 ms in the empty one; `queries`: of 20 with a tenth."""
    taken = {(what, size): 2.0 for what in scale_queue.STEPS for size in SIZES}
    taken[scale_queue.CLAIM, SIZES[-1]] = claim

    def pages(asked: int) -> list[Timed]:
        return [Timed(name, "superuser", home, home, 10, asked, 20) for name in scale.GROWING]

    return Measurements(
        places=[SizedDatabase(f"scale_{size}", size, NOBODY, NOBODY, None) for size in SIZES],
        queue=timings(taken),
        read={size: {scale_queue.CLAIM: 100} for size in SIZES},
        tick=timings({(what, scale.TARGET_SCHEDULES): 50.0 for what in (scale_tick.SOME, scale_tick.NONE)}),
        schedules=[scale.TARGET_SCHEDULES],
        pages={1000: pages(20), 10_000: pages(queries)},
        workers=[WorkersResult("20 real", 1000, 100, 200, 5.0, 20.0, 0, lost)],
    )


def missed(figures: Measurements) -> list[str]:
    return [aim.what for aim in scale.aims(figures) if not aim.met]


def test_scale_benchmark_meets_all_targets_with_good_measurements() -> None:
    assert missed(found()) == []


@pytest.mark.parametrize(
    ("figures", "words"),
    [
        (found(claim=4.1), "claim with 10,000 finished rows"),
        (found(home=301), "home with 10,000 backups"),
        (found(queries=21), "extra queries compared with the next smaller size"),
        (found(lost=1), "lost or run twice"),
    ],
)
def test_scale_benchmark_reports_each_missed_target(figures: Measurements, words: str) -> None:
    assert words in next(iter(missed(figures)))


def test_scale_benchmark_accepts_a_job_claim_that_is_exactly_twice_as_slow() -> None:
    assert missed(found(claim=4.0)) == []


def test_scale_charts_omit_the_empty_database_and_have_a_text_description() -> None:
    queue, scheduler, pages = scale.panels(found())
    assert {len(line.points) for line in queue.lines} == {2}
    assert {len(line.points) for line in scheduler.lines} == {1}
    assert [line.name for line in pages.lines] == list(scale.GROWING)
    growth = scale.sections(found())[-1]
    assert "home: 100 ms at 1k, 100 ms at 10k" in growth.note
    assert scale.GrowthPoint("home", "backups in the history", 10_000, 100) in growth.rows
