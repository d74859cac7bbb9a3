"""Over and over: what a backup says it holds is what it restores, while a client writes all the time."""

from __future__ import annotations

from pathlib import Path

import pytest
from pytest_django.fixtures import Settings

from jobs.pgtools.fingerprint import compare_fingerprints
from tests.backup.conftest import Backups, MakeSource
from tests.backup.fingerprints import ORDERS, kept, of_copy, writing

pytestmark = pytest.mark.slow

TIMES = 50


def test_fifty_backups_of_a_busy_database_hold_what_they_say(
    backups: Backups, make_source: MakeSource, tmp_path: Path, settings: Settings
) -> None:
    source = make_source(17, ORDERS)
    database = backups.register(source.url)
    settings.FINGERPRINT = "full"
    seen = set()
    with writing(source):
        for _ in range(TIMES):
            row = backups.of(database, {})
            assert compare_fingerprints(kept(row), of_copy(backups, row, source.server, tmp_path)) == []
            seen.add(kept(row).kinds["rows"].named["public.orders"])
    assert len(seen) == TIMES
