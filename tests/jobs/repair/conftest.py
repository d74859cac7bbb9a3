"""Fixtures for all tests of repairs."""

import os

import pytest

from jobs.pitr.recovery.latest import wait_until_stored
from jobs.repair.engine.staging import pools
from jobs.repair.keys import sequence_log


@pytest.fixture(autouse=True)
def wal_counts_as_stored(monkeypatch):
    """These tests store the WAL before each job, and have no running receiver that would confirm it."""

    def wait(server, *, is_running):
        wait_until_stored(server, is_running=is_running)
        return True

    monkeypatch.setattr(sequence_log, "wait_until_stored", wait)


@pytest.fixture(autouse=True)
def shared_pools(monkeypatch):
    """With SHARE_POOLS=1, all tables of a repair share their temporary tables, as hundreds of them would."""
    if os.environ.get("SHARE_POOLS"):
        monkeypatch.setattr(pools, "MAX_POOLS", 1)
