"""pgbr's own database, lost and restored from its own backup by plain tools."""

from __future__ import annotations

import subprocess
from pathlib import Path
from uuid import UUID

import psycopg
import pytest
from django.contrib.auth.models import User
from django.db import connection

from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.catalog.copies import good_copies, sweep_unfinished
from jobs.catalog.importing.importer import import_backups
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.orphans import OrphanScanner
from jobs.catalog.sweep.report import SweepReport
from jobs.connections.conninfo import conninfo_for
from jobs.metadata.connections import close_shared_connection
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, RestoreJob, Storage, TimelineLine
from jobs.queue import metadata_restore
from jobs.queue.claim import claim
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.worker.queue_process import QueueProcess
from jobs.worker.registry import ProcessIdentity
from jobs.worker.runner import JobRun
from schedules import self_backup
from schedules.models import Schedule
from tests.jobs.backup.conftest import Backups, Source, in_a_thread
from tests.jobs.backup.restore_tools import toolset
from tests.workers import database_url, drop_own_database

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def root(backups: Backups) -> User:
    """Whose backups these are."""
    backups.user.is_superuser = True
    backups.user.save()
    return backups.user


def restore_metadata_database(dump: Path) -> None:
    """Restore the dump into a new database with pg_restore, as in docs/disaster-recovery.md."""
    name, tools = connection.settings_dict["NAME"], toolset(17)
    server, _, _ = database_url().rpartition("/")
    environment = {"PATH": "/usr/bin:/bin"} | tools.environment()
    connection.close()
    close_shared_connection()
    with psycopg.connect(f"{server}/postgres", autocommit=True) as session:
        drop_own_database(session, name)
        session.execute(f'CREATE DATABASE "{name}"')
    restore = [
        str(tools.bin / "pg_restore"),
        "--no-owner",
        "--exit-on-error",
        "-d",
        database_url(),
        str(dump),
    ]
    subprocess.run(restore, env=environment, check=True, capture_output=True)


def test_restored_metadata_database_reruns_no_jobs_and_loses_no_backups(
    backups: Backups, root: User, folder: Storage, shop: Source, tmp_path: Path
) -> None:
    metadata_restore.reconcile_if_restored()
    schedule = self_backup.ensure_schedule(by=root)
    earlier = backups.take(shop.url, {}, name="shop")
    database = Database.objects.get(name="shop")
    running = services.enqueue_backup(database, {}, by=root)
    (job,) = claim("backup", 1, "a worker that is lost")
    waiting = enqueue_restore(RestoreOrder(database, "new", "copy", {}, backup=earlier), by=root)
    own = backups.of(schedule.database, {})
    in_a_thread(JobRun(job, KindProcessor()).run)
    later = BackupJob.objects.get(id=running)
    dump = tmp_path / "own.dump"
    dump.write_bytes(backups.artifact(own))

    restore_metadata_database(dump)
    assert BackupJob.objects.get(id=running).status == "running"
    worker = QueueProcess(ProcessIdentity("a new worker", "restore", 5), KindProcessor())
    in_a_thread(worker.run_once)
    worker._listener.close()

    assert worker.running == {}
    assert RestoreJob.objects.get(id=waiting).status == "cancelled"
    assert set(QueuedJob.objects.values_list("status", flat=True)) <= {"completed", "failed", "cancelled"}
    assert "restored from a backup" in (BackupJob.objects.get(id=running).error or "")
    assert conninfo_for(Database.objects.get(name="shop")).url() == conninfo_for(database).url()
    assert Schedule.objects.get().database_id == schedule.database_id
    sweep_unfinished()
    assert strays(folder) == {str(later.storage_key), str(own.storage_key)}
    adopted = import_backups(folder, root, by=root)
    assert {one.job_id for one in adopted.backups} == {running, own.id}
    assert adopted.rejected == []
    for row in (earlier, later, own):
        assert is_whole(row.id, row.sha256)
    assert not metadata_restore.reconcile_if_restored()


def strays(storage: Storage) -> set[str]:
    """What the daily comparison leaves alone of what no row speaks of; it deletes nothing."""
    store, swept = store_for(storage), SweepReport()
    before = {info.key for info in store.list("")}
    OrphanScanner(storage, store, swept, float("inf")).scan_page(list(store.list("")))
    assert {info.key for info in store.list("")} == before
    return {key for key in before if key.endswith(".dump")} - set(
        BackupCopy.objects.values_list("storage_key", flat=True)
    )


def is_whole(backup_id: UUID, sha256: str | None) -> bool:
    row = BackupJob.objects.get(id=backup_id)
    return (row.status, row.error, row.sha256, len(good_copies(row))) == ("completed", None, sha256, 1)


def test_reconnecting_to_the_metadata_database_is_not_mistaken_for_a_restore(
    backups: Backups, shop: Source
) -> None:
    metadata_restore.reconcile_if_restored()
    waiting = services.enqueue_backup(backups.register(shop.url), {}, by=backups.user)
    connection.close()
    assert not metadata_restore.reconcile_if_restored()
    assert QueuedJob.objects.get(id=waiting).status == "pending"
    assert TimelineLine.objects.filter(job_id=waiting).count() == 1
