"""Regressions in which a stale worker resumed and did harm. `tests/chaos/test_overtaking.py` seeks more."""

from __future__ import annotations

import pytest

from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores
from tests.jobs.restore.overtaking import END, Overtaking

pytestmark = pytest.mark.slow


def test_stale_worker_does_not_delete_the_backup_file_that_its_successor_just_wrote(
    restores: Restores, shop: Source
) -> None:
    assert Overtaking(restores, shop, "backup").play(
        "catalog.copies.leftover_copies", "backup.manifest.build_manifest"
    )


@pytest.mark.parametrize(
    ("way", "late", "successor"),
    [
        ("backup", "databases.source.inspect_source", "connections.metadata_database.reject_own_database"),
        ("replace", "target.lock.lock_target", "target.destination.promote"),
        ("migrate", "databases.source.inspect_source", "connections.metadata_database.reject_own_database"),
    ],
)
def test_stale_worker_does_not_terminate_its_successors_sessions(
    restores: Restores, shop: Source, way: str, late: str, successor: str
) -> None:
    assert Overtaking(restores, shop, way).play(late, successor)


@pytest.mark.parametrize(
    ("way", "late"),
    [
        ("clean", "restore.apply._load_and_promote"),
        ("clean", "restore.feeding._write_chunk"),
        ("clean-staged", "restore.loader.ArchiveLoader._pg_restore"),
        ("migrate-clean", "restore.apply._load_and_promote"),
    ],
)
def test_stale_worker_does_not_restore_again_over_newer_writes(
    restores: Restores, shop: Source, way: str, late: str
) -> None:
    assert Overtaking(restores, shop, way).play(late, END)


def test_worker_that_lost_its_target_lock_does_not_run_sql_in_a_new_session(
    restores: Restores, shop: Source
) -> None:
    assert Overtaking(restores, shop, "append").cut_off("restore.loader.ArchiveLoader._run_sql")
