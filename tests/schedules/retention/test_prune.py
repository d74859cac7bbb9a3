"""What retention deletes, and above all what it does not."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.wiring.upkeep import TASKS
from jobs.catalog import deletion, trash
from jobs.models import BackupCopy, BackupJob, QueuedJob, Storage
from jobs.models.storage import CopyState
from jobs.services import ServiceError
from schedules.models import Schedule, ScheduleStorage
from schedules.prune import task
from schedules.prune.preview import preview_pruning
from schedules.retention import Policy
from tests.conftest import Enqueue
from tests.jobs.catalog.artifacts import backup_artifact
from tests.schedules.conftest import MakeSchedule, ago, fresh
from tests.schedules.retention.conftest import Backup, content_of, folder, later, objects, remaining, store

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

EVERY_KIND: dict[str, int] = {
    "keep_last": 1,
    "keep_days": 1,
    "keep_hourly": 1,
    "keep_daily": 1,
    "keep_weekly": 1,
    "keep_monthly": 1,
    "keep_yearly": 1,
    "keep_bytes": 1,
}


# Kept backups ------------------------------------------------------------------------------------


def test_prune_deletes_the_rows_and_files_of_expired_backups(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage
) -> None:
    schedule = make_schedule(keep_last=2)
    made = [backup(schedule, ago(days=days)) for days in (4, 3, 2, 1)]
    assert task.prune_schedule(schedule) == 2
    assert remaining() == {made[2].id, made[3].id}
    assert objects(storage) == {str(made[2].id), str(made[3].id)}
    assert fresh(schedule).retention_error is None
    assert fresh(schedule).pruned_at


@pytest.mark.parametrize("rule", EVERY_KIND)
def test_prune_keeps_the_newest_successful_backup_after_ten_failed_runs(
    rule: str, make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule(keep_failed=3, **{rule: EVERY_KIND[rule]})
    older, newest = backup(schedule, ago(days=400)), backup(schedule, ago(days=390))
    failed = [backup(schedule, ago(days=30 - day), status="failed") for day in range(10)]
    task.prune_due()
    assert remaining() - {older.id} == {newest.id, *(each.id for each in failed[-3:])}
    stored = backup_artifact(newest)
    assert b"".join(stored.read()) == content_of(newest)
    assert stored.sha256 == newest.sha256


def test_prune_skips_manual_pinned_trashed_and_other_schedules_backups(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule, other = make_schedule(keep_last=1), make_schedule("other")
    stays = [
        backup(None, ago(days=9)),
        backup(other, ago(days=9)),
        backup(schedule, ago(days=9), pinned=True),
        backup(schedule, ago(days=9), trashed_at=ago(days=1)),
        backup(schedule, ago(days=1)),
    ]
    gone = backup(schedule, ago(days=2))
    assert task.prune_schedule(schedule) == 1
    assert remaining() == {each.id for each in stays}
    assert gone.id not in remaining()


def test_prune_does_not_count_a_trashed_backup_as_the_newest_successful_one(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule(keep_last=1)
    good, trashed = backup(schedule, ago(days=2)), backup(schedule, ago(days=1), trashed_at=ago(hours=1))
    assert task.prune_schedule(schedule) == 0
    assert remaining() == {good.id, trashed.id}


def test_prune_also_keeps_the_previous_backup_when_the_newest_has_lost_its_file(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule(keep_last=1)
    oldest, good, lost = (backup(schedule, ago(days=days)) for days in (3, 2, 1))
    lost.copies.update(state=CopyState.FAILED, error="The object is gone")
    assert task.prune_schedule(schedule) == 1
    assert remaining() == {good.id, lost.id}
    assert oldest.id not in remaining()


def test_prune_dates_a_catch_up_backup_by_its_scheduled_time(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule(keep_last=1)
    late = backup(schedule, ago(hours=1), slot=ago(days=5))
    punctual = backup(schedule, ago(days=1), slot=ago(days=1))
    task.prune_schedule(schedule)
    assert remaining() == {punctual.id}
    assert late.id not in remaining()


def test_prune_deletes_nothing_without_a_retention_policy(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule()
    for day in range(5):
        backup(schedule, ago(days=day))
        backup(schedule, ago(days=day), status="cancelled")
    assert task.prune_schedule(schedule) == 0
    assert len(remaining()) == 10


def test_prune_keeps_a_backup_that_a_queued_restore_needs(
    make_schedule: MakeSchedule, backup: Backup, enqueue: Enqueue
) -> None:
    schedule = make_schedule(keep_last=1)
    wanted, newest = backup(schedule, ago(days=2)), backup(schedule, ago(days=1))
    enqueue("restore", {"backup_id": str(wanted.id)})
    enqueue("restore", None, status="pending")
    assert task.prune_schedule(schedule) == 0
    (fate,) = (each for each in preview_pruning(schedule, Policy(keep_last=1)) if each.backup == wanted)
    assert (fate.delete, fate.reasons) == (False, "needed by a queued or running job")
    QueuedJob.objects.filter(queue="restore").update(status="completed")
    assert task.prune_schedule(schedule) == 1
    assert remaining() == {newest.id}


# Several storages --------------------------------------------------------------------------------


@pytest.fixture
def second(user: User, tmp_path: Path) -> Storage:
    return folder(user, tmp_path / "second", "second")


def test_prune_applies_per_storage_retention(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage, second: Storage
) -> None:
    schedule = make_schedule(keep_last=3)
    ScheduleStorage.objects.create(schedule=schedule, storage=storage, position=0)
    ScheduleStorage.objects.create(schedule=schedule, storage=second, position=1, keep_last=1)
    made = [backup(schedule, ago(days=days), storages=[storage, second]) for days in (5, 4, 3, 2, 1)]
    assert task.prune_schedule(schedule) == 6
    assert objects(storage) == {str(each.id) for each in made[2:]}
    assert objects(second) == {str(made[4].id)}
    assert remaining() == {each.id for each in made[2:]}


def test_prune_keeps_the_newest_backup_in_each_storage_however_old(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage, second: Storage
) -> None:
    schedule = make_schedule(keep_days=1)
    old, older = backup(schedule, ago(days=8), storages=[second]), backup(schedule, ago(days=9))
    new = backup(schedule, ago(hours=1))
    task.prune_schedule(schedule)
    assert objects(second) == {str(old.id)}
    assert objects(storage) == {str(new.id)}
    assert older.id not in remaining()


def test_prune_keeps_the_only_source_of_a_pending_copy_for_a_week(
    make_schedule: MakeSchedule, backup: Backup, second: Storage
) -> None:
    schedule = make_schedule(keep_last=1)
    source, newest = backup(schedule, ago(days=2)), backup(schedule, ago(days=1))
    pending = {"storage_key": "shop/later.dump", "is_first": False, "next_attempt_at": Now()}
    BackupCopy.objects.create(backup=source, storage=second, state="writing", **pending)
    assert task.prune_schedule(schedule) == 0
    BackupCopy.objects.update(created_at=Now() - timedelta(days=8))
    assert task.prune_schedule(schedule) == 2, "nor can what was never copied be made any more"
    assert remaining() == {newest.id}


# Failed runs -------------------------------------------------------------------------------------


def test_prune_limits_failed_and_cancelled_runs_to_keep_failed(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule, other = make_schedule(keep_failed=2), make_schedule("other")
    stays = [
        backup(schedule, ago(days=9)),
        backup(schedule, ago(days=8), status="failed", pinned=True),
        backup(schedule, ago(days=2), status="failed"),
        backup(schedule, ago(days=1), status="cancelled"),
        backup(other, ago(days=9), status="failed"),
        backup(None, ago(days=9), status="failed"),
    ]
    for days in (5, 4, 3):
        backup(schedule, ago(days=days), status="failed")
    assert len(task.expired_failed_runs(schedule)) == 3
    assert task.prune_schedule(schedule) == 3
    assert remaining() == {each.id for each in stays}


def test_prune_keeps_a_recent_failed_run_so_that_its_failure_ping_can_be_sent(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    schedule = make_schedule(keep_failed=0, ping_failure_url="https://monitor.example.com/fail")
    backup(schedule, ago(minutes=1), status="failed")
    backup(schedule, ago(hours=2), status="failed")
    assert task.prune_schedule(schedule) == 1
    assert len(remaining()) == 1


# When pruning runs -------------------------------------------------------------------------------


def test_pruning_is_due_after_each_backup_after_each_copy_and_once_a_day(
    make_schedule: MakeSchedule, backup: Backup, second: Storage
) -> None:
    schedule = make_schedule(keep_last=1)

    def is_due() -> bool:
        return task.due_for_pruning().filter(id=schedule.id).exists()

    assert is_due()
    task.prune_due()
    made = backup(schedule, ago(minutes=2))
    assert not is_due()
    later(hours=1)
    assert is_due()
    task.prune_due()
    later(seconds=30)
    assert not is_due()
    store(made, second, completed_at=ago(seconds=1))
    assert is_due()
    BackupCopy.objects.update(completed_at=ago(days=3))
    BackupJob.objects.update(completed_at=ago(days=3))
    later(hours=23)
    assert not is_due()
    later(hours=2)
    assert is_due()


def test_pruning_error_in_one_schedule_does_not_stop_the_others(
    make_schedule: MakeSchedule, backup: Backup
) -> None:
    broken, sound = make_schedule("broken", keep_last=1, timezone="Mars/Base"), make_schedule(keep_last=1)
    made = [backup(each, ago(days=days)) for each in (broken, sound) for days in (2, 1)]
    assert task.prune_due() == 1
    assert "Mars/Base" in str(fresh(broken).retention_error)
    assert remaining() == {made[0].id, made[1].id, made[3].id}
    Schedule.objects.update(timezone="UTC")
    later(minutes=16)
    assert task.prune_due() == 1
    assert fresh(broken).retention_error is None


def test_pruning_deletion_and_storage_scans_are_registered_as_maintenance_tasks(settings: Any) -> None:
    duties = {task.name: task.group for task in TASKS}
    for path in (
        "jobs.catalog.deletion.delete_due",
        "jobs.catalog.expiry.trash_expired",
        "jobs.catalog.trash.delete_expired",
        "schedules.prune.task.prune_due",
    ):
        assert duties[path] == "slow"
    assert duties["jobs.catalog.sweep.task.sweep_due"] == "sweeps", (
        "a listing without an end holds up nothing else"
    )


# Pinned in between -------------------------------------------------------------------------------


def test_backup_pinned_after_the_retention_decision_is_not_expired(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage
) -> None:
    schedule = make_schedule(keep_last=1)
    old, _ = backup(schedule, ago(days=2)), backup(schedule, ago(days=1))
    trash.set_pinned(old, True, by=old.user)
    assert deletion.mark_expired(schedule.id, storage.id, [old.id]) == []
    with pytest.raises(ServiceError, match="is pinned"):
        trash.move_to_trash(old, by=old.user)
