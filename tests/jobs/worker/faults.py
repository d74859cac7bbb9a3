"""Helpers for the tests that interrupt backups and restores."""

from __future__ import annotations

import uuid
from pathlib import Path

from django.conf import settings

from tests.jobs.worker.paused import BEFORE, Shop
from tests.processes import mentioning

QUEUES = ["--queue", "restore", "--queue", "migration", "--concurrency", "8"]
CLEAN_FLAGS = {"clean": True, "if_exists": True}
SAME_NAMES = f"{BEFORE}; CREATE TABLE notes AS SELECT 'mine' AS text"


def scratch() -> list[str]:
    return [path.name for path in Path(settings.SCRATCH_FOLDER).glob("*")]


def dumps(job_id: object) -> list[int]:
    """Return the PIDs of a job's pg_dump processes, found by the application name in their environment."""
    return tools(job_id, "pg_dump")


def tools(job_id: object, name: str = "pg_") -> list[int]:
    return [pid for pid, command in mentioning(f"pgbr/{job_id}").items() if name in command]


def assert_restored(shop: Shop, job: uuid.UUID) -> None:
    found = shop.rows(shop.jobs[job])
    if shop.row(job).flags.get("clean"):
        assert found.pop('"public"."old"', None)
    assert found == shop.content
    assert shop.row(job).error is None
