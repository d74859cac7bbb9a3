"""Real workers with new state directories, with and without DISABLE_LOCAL_STORAGE."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from django.contrib.auth.models import User

from dashboard.health.notifying import current_alerts
from jobs.models import BackupJob, Database, RestoreJob, Storage, WorkerProcess
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.services import enqueue_backup
from schedules import services
from schedules.spec import Plan, Target
from tests import servers
from tests.conftest import StartWorker
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def ended(job_id: UUID, model: Any = BackupJob) -> Any:
    return until(model.objects.filter(id=job_id, completed_at__isnull=False).first, "the job ends")


def test_worker_killed_during_a_backup_leaves_nothing(
    start_worker: StartWorker,
    slow_source: str,
    make_database: Callable[..., Database],
    user: User,
    tmp_path: Path,
) -> None:
    Storage.objects.all().delete()
    first = start_worker(PGBR_HOME=tmp_path / "first")
    job_id = enqueue_backup(make_database(slow_source, bandwidth_limit=20_000), {}, by=user)
    until(lambda: list((tmp_path / "first").rglob("*.part")), "the dump is being written")
    first.kill_all()
    shutil.rmtree(tmp_path / "first")
    Database.objects.update(bandwidth_limit=None)
    dead = list(WorkerProcess.objects.values_list("pk", flat=True))
    WorkerProcess.objects.update(heartbeat_at="2020-01-01T00:00Z")
    Storage.objects.update(seen_at="2020-01-01T00:00Z")

    start_worker(PGBR_HOME=tmp_path / "second")
    backup = ended(job_id)
    assert backup.status == "completed", backup.error
    until(lambda: Storage.objects.count() == 1, "the first worker's storage is removed")
    until(lambda: not WorkerProcess.objects.filter(pk__in=dead).exists(), "its processes are forgotten")
    assert (Path(Storage.objects.get().folder) / backup.storage_key).stat().st_size == backup.size
    until(lambda: not list(current_alerts()), "no alert is left")


def test_worker_with_the_setting_reads_its_directory_but_never_writes_to_it(
    start_worker: StartWorker,
    slow_source: str,
    make_database: Callable[..., Database],
    user: User,
    tmp_path: Path,
) -> None:
    home, shop = tmp_path / "home", make_database(slow_source)
    earlier = start_worker(PGBR_HOME=home)
    old = ended(enqueue_backup(shop, {}, by=user))
    earlier.terminate()
    local, files = old.copies.get().storage, set((home / "backups").rglob("*"))
    nas = Storage.objects.create(user=user, name="nas", kind="folder", folder=str(tmp_path / "nas"))
    schedule = services.create(
        shop, Plan("both", "0 3 1 1 *", storages=[Target(local), Target(nas)]), by=user
    )

    start_worker(PGBR_HOME=home, DISABLE_LOCAL_STORAGE="true", DJANGO_SETTINGS_MODULE="tests.settings_hasty")
    assert "There is no default storage" in ended(enqueue_backup(shop, {}, by=user)).error
    assert "is read-only" in ended(enqueue_backup(shop, {}, by=user, storage=local)).error
    diverted = ended(services.run_now(schedule, by=user))
    assert (tmp_path / "nas" / diverted.storage_key).stat().st_size == diverted.size
    until(diverted.copies.filter(storage=local, error__contains="is read-only").exists, "the copy is refused")
    assert set((home / "backups").rglob("*")) == files

    server, name = servers.get(17), f"disposable {old.pk.hex[:8]}"
    target = make_database(server.url("postgres", servers.RESTORER), name="target")
    restored = ended(enqueue_restore(RestoreOrder(target, "new", name, {}, backup=old), by=user), RestoreJob)
    server.drop_database(name)
    assert restored.status == "completed", restored.error
