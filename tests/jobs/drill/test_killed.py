"""Cleanup of the temporary instance and its directory after a drill is killed or cancelled."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
from django.conf import settings

from jobs.drill.enqueue import enqueue_drill
from jobs.models import BackupJob, QueuedJob, RestoreJob
from jobs.services import cancel_job
from tests.conftest import StartWorker
from tests.jobs.backup.conftest import Backups, MakeSource, Source
from tests.processes import program, read_proc, working_directories
from tests.waiting import until
from tests.workers import descendants

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# Loading this table's row hangs in a drill's database, but not in the source.
ENDLESS = """
CREATE FUNCTION wait() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
    IF current_database() LIKE 'pgbr\\_%' THEN PERFORM pg_sleep(3600); END IF; RETURN true; END $$;
CREATE TABLE endless (n int CHECK (wait()));
INSERT INTO endless VALUES (1)
"""


@pytest.fixture
def endless(make_source: MakeSource) -> Source:
    return make_source(17, ENDLESS)


@pytest.fixture
def backup(backups: Backups, endless: Source, tool_folders: list[str]) -> BackupJob:
    """Take a backup into the directory that the worker processes use."""
    home = Path(settings.HOME_NAME_FILE).parent
    settings.BACKUP_FOLDER, settings.SCRATCH_FOLDER = home / "backups", home / "scratch"
    return backups.take(endless.url, {})


def scratch_servers() -> list[int]:
    return [
        pid for pid, where in working_directories().items() if where.startswith(str(settings.SCRATCH_FOLDER))
    ]


def drill_leftovers() -> list[object]:
    return [*scratch_servers(), *Path(settings.SCRATCH_FOLDER).iterdir()]


def drill_is_loading() -> bool:
    """Return whether the temporary instance is in the middle of a COPY."""
    return any("COPY" in read_proc(pid, "cmdline") for pid in scratch_servers())


def test_maintenance_removes_the_temporary_instance_of_a_killed_drill(
    backup: BackupJob, start_worker: StartWorker, tool_folders: list[str]
) -> None:
    enqueue_drill(backup, by=backup.user)
    given = {"PGBR_PG_BIN": ",".join(tool_folders)}
    first = start_worker("--queue", "restore", **given)
    until(drill_is_loading, "the drill restores")
    first.signal(signal.SIGKILL, first.python_pids())
    assert scratch_servers()
    start_worker("--queue", "backup", **given)
    until(lambda: not drill_leftovers(), "upkeep has cleared it away")


def test_cancelled_drill_leaves_no_temporary_instance_and_records_no_result(
    backup: BackupJob, start_worker: StartWorker, tool_folders: list[str]
) -> None:
    job_id = enqueue_drill(backup, by=backup.user)
    start_worker("--queue", "restore", PGBR_PG_BIN=",".join(tool_folders))
    until(drill_is_loading, "the drill restores")
    cancel_job(job_id, by=backup.user)
    until(lambda: QueuedJob.objects.get(id=job_id).status == "cancelled", "the job has ended")
    assert drill_leftovers() == []
    backup.refresh_from_db()
    assert backup.proof is None


def test_killed_pg_restore_worker_fails_the_drill_without_blaming_the_backup(
    backup: BackupJob, start_worker: StartWorker, tool_folders: list[str]
) -> None:
    job_id = enqueue_drill(backup, by=backup.user)
    worker = start_worker("--queue", "restore", PGBR_PG_BIN=",".join(tool_folders))
    until(drill_is_loading, "the drill restores")
    tools = [pid for pid in worker.pids() if program(pid) == "pg_restore"]
    worker.signal(signal.SIGKILL, [child for pid in tools for child in descendants(pid)])
    until(lambda: RestoreJob.objects.get(id=job_id).status == "failed", "the job has ended")
    assert "a worker process died" in RestoreJob.objects.get(id=job_id).error
    backup.refresh_from_db()
    assert backup.proof is None
