"""Steps at which a worker that woke late has done harm. `tests/chaos/test_overtaking.py` looks for more."""

from __future__ import annotations

import pytest

from tests.processors.conftest import Source

from .conftest import Restores
from .overtaking import END, Overtaking

pytestmark = pytest.mark.slow


def test_it_leaves_the_artifact_that_waits_for_its_verdict(restores: Restores, shop: Source) -> None:
    assert Overtaking(restores, shop, "backup").play("copies.leftovers", "manifest.manifest")


@pytest.mark.parametrize(
    ("way", "late", "successor"),
    [
        ("backup", "source.examine", "own.refuse_own"),
        ("replace", "lock.held", "landing._take_place"),
        ("migrate", "source.examine", "own.refuse_own"),
    ],
)
def test_it_ends_no_session_of_its_successor(
    restores: Restores, shop: Source, way: str, late: str, successor: str
) -> None:
    assert Overtaking(restores, shop, way).play(late, successor)


@pytest.mark.parametrize(
    ("way", "late"),
    [
        ("clean", "writing._fill"),
        ("clean", "feeding._write"),
        ("clean-staged", "load.Load._pg_restore"),
        ("migrate-clean", "writing._fill"),
    ],
)
def test_it_does_not_restore_once_more_over_what_was_written_since(
    restores: Restores, shop: Source, way: str, late: str
) -> None:
    assert Overtaking(restores, shop, way).play(late, END)


def test_a_script_is_not_sent_through_a_session_opened_after_the_loss(
    restores: Restores, shop: Source
) -> None:
    assert Overtaking(restores, shop, "append").cut_off("load.Load._send")
