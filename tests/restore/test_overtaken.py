"""Steps at which a worker that woke late has done harm. `tests/chaos/test_overtaking.py` looks for more."""

from __future__ import annotations

import pytest

from tests.backup.conftest import Source
from tests.restore.conftest import Restores
from tests.restore.overtaking import END, Overtaking

pytestmark = pytest.mark.slow


def test_it_leaves_the_artifact_that_waits_for_its_verdict(restores: Restores, shop: Source) -> None:
    assert Overtaking(restores, shop, "backup").play(
        "catalog.copies.leftover_copies", "backup.manifest.build_manifest"
    )


@pytest.mark.parametrize(
    ("way", "late", "successor"),
    [
        ("backup", "databases.source.inspect_source", "databases.metadata_database.reject_own_database"),
        ("replace", "restore.target.lock.lock_target", "restore.target.destination._promote"),
        ("migrate", "databases.source.inspect_source", "databases.metadata_database.reject_own_database"),
    ],
)
def test_it_ends_no_session_of_its_successor(
    restores: Restores, shop: Source, way: str, late: str, successor: str
) -> None:
    assert Overtaking(restores, shop, way).play(late, successor)


@pytest.mark.parametrize(
    ("way", "late"),
    [
        ("clean", "restore.apply._load_and_promote"),
        ("clean", "restore.loader._write_chunk"),
        ("clean-staged", "restore.loader.ArchiveLoader._pg_restore"),
        ("migrate-clean", "restore.apply._load_and_promote"),
    ],
)
def test_it_does_not_restore_once_more_over_what_was_written_since(
    restores: Restores, shop: Source, way: str, late: str
) -> None:
    assert Overtaking(restores, shop, way).play(late, END)


def test_a_script_is_not_sent_through_a_session_opened_after_the_loss(
    restores: Restores, shop: Source
) -> None:
    assert Overtaking(restores, shop, "append").cut_off("restore.loader.ArchiveLoader._run_sql")
