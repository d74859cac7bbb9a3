"""A failure of the drill's server does not count against the backup."""

from __future__ import annotations

import pytest

from jobs.drill.enqueue import enqueue_drill
from jobs.drill.failures import is_backup_at_fault
from jobs.models import BackupJob
from jobs.runtime.private_details import show_details
from pgbr.postgres.client.errors import ToolFailed
from tests.jobs.backup.conftest import MakeSource
from tests.jobs.drill.conftest import Drills

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# The CHECK constraint runs the statement when a row is loaded into any database but the source.
WHILE_LOADING = """
CREATE FUNCTION befall(home text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
    IF current_database() <> home THEN {}; END IF;
    RETURN true; END $$;
CREATE TABLE orders (home text CHECK (befall(home)));
INSERT INTO orders VALUES (current_database())
"""
FULL = "RAISE disk_full USING MESSAGE = 'could not extend file \"base/1/2\": No space left on device'"


@pytest.mark.parametrize("format", ["custom", "plain"])
@pytest.mark.parametrize(
    ("statement", "words", "proof"),
    [
        ("PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60)", "connection", "proven"),
        ("PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(60)", "canceling statement", "proven"),
        (FULL, "No space left", "proven"),
        ("RETURN false", "violates check constraint", "failed"),
    ],
    ids=["session ended", "statement cancelled", "disk full", "row refused"],
)
def test_drill_blames_the_backup_for_bad_rows_but_not_for_server_failures(
    drills: Drills, make_source: MakeSource, format: str, statement: str, words: str, proof: str
) -> None:
    source, restores = make_source(17, WHILE_LOADING.format(statement)), drills.restores
    backup = restores.backups.take(source.url, {"format": format})
    BackupJob.objects.update(proof="proven")
    at = restores.at(source.server, restores.name())
    row = restores.finish(enqueue_drill(backup, by=restores.backups.user, at=at))
    backup.refresh_from_db()
    assert (row.status, backup.proof) == ("failed", proof), row.error
    show_details(row, row.user)
    assert words in (row.error or "")
    assert ("does not match the source" in (row.error or "")) == (proof == "failed")


@pytest.mark.parametrize(
    ("earlier", "at_fault"),
    [("could not execute query: ERROR:  permission denied", False), ("could not uncompress data", True)],
)
def test_dead_pg_restore_worker_blames_the_backup_only_if_its_own_error_does(
    earlier: str, at_fault: bool
) -> None:
    log = f"pg_restore: error: {earlier}\npg_restore: error: a worker process died unexpectedly"
    assert is_backup_at_fault(ToolFailed("pg_restore", 1, log, "failed")) is at_fault
