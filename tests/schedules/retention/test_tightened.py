"""Backups that expire only because the policy changed go to the trash, where they can be undeleted."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone
from pytest_django.fixtures import Settings

from jobs.catalog import trash
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage
from schedules import services
from schedules.models import Schedule
from schedules.prune import task
from schedules.prune.preview import preview_pruning
from schedules.retention import Policy
from schedules.spec import Target
from tests.conftest import Enqueue
from tests.jobs.catalog.artifacts import backup_artifact
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.retention.conftest import Backup, content_of, later, objects, remaining

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def keep(schedule: Schedule, database: Database, **changes: Any) -> Schedule:
    """Save the schedule with another policy, as its form does."""
    return services.update(schedule, replace(services.plan_of(schedule), **changes), by=database.user)


def pending_expiry() -> set[Any]:
    return set(BackupCopy.objects.filter(delete_after__isnull=False).values_list("backup_id", flat=True))


def days_until(backup: BackupJob) -> float:
    leaves = trash.deletion_time(backup)
    assert leaves
    return (leaves - timezone.now()) / timedelta(days=1)


@pytest.fixture
def five(make_schedule: MakeSchedule, backup: Backup) -> tuple[Schedule, list[BackupJob]]:
    """A schedule that keeps all its five backups, the newest first."""
    schedule = make_schedule(keep_last=5)
    return schedule, [backup(schedule, ago(days=days)) for days in (1, 2, 3, 4, 5)]


Five = tuple[Schedule, list[BackupJob]]


def test_backups_expired_only_by_a_stricter_policy_stay_in_the_trash_for_a_week(
    five: Five, database: Database, storage: Storage
) -> None:
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=2))
    assert pending_expiry() == {each.id for each in made[2:]}
    assert 6.9 < days_until(made[4]) < 7.1
    assert task.prune_schedule(schedule) == 0
    assert b"".join(backup_artifact(made[4]).read()) == content_of(made[4])
    later(days=7)
    assert task.prune_due() == 3
    assert remaining() == {each.id for each in made[:2]}
    assert objects(storage) == {str(each.id) for each in made[:2]}


def test_backup_expired_under_both_old_and_new_policy_skips_the_trash(
    five: Five, backup: Backup, database: Database
) -> None:
    schedule, made = five
    overdue = backup(schedule, ago(days=6))
    keep(schedule, database, policy=Policy(keep_last=2))
    assert pending_expiry() == {each.id for each in made[2:]}
    assert task.prune_schedule(schedule) == 1
    assert overdue.id not in remaining()


def test_normal_pruning_continues_while_a_policy_change_holds_backups_in_the_trash(
    five: Five, backup: Backup, database: Database
) -> None:
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=2))
    new = backup(schedule, ago(hours=1))
    assert task.prune_schedule(schedule) == 1
    assert remaining() == {new.id, made[0].id, *(each.id for each in made[2:])}


def test_loosening_the_retention_policy_again_takes_backups_out_of_the_trash(
    five: Five, database: Database
) -> None:
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=1))
    keep(schedule, database, policy=Policy(keep_last=4))
    assert pending_expiry() == {made[4].id}
    keep(schedule, database, policy=Policy())
    assert pending_expiry() == set()


def test_stricter_per_storage_retention_moves_its_expired_copies_to_the_trash(
    five: Five, database: Database, storage: Storage
) -> None:
    schedule, made = five
    keep(schedule, database, storages=[Target(storage, Policy(keep_last=3))])
    assert pending_expiry() == {each.id for each in made[3:]}


def test_backup_expired_by_a_schedule_time_zone_change_goes_to_the_trash(
    make_schedule: MakeSchedule, backup: Backup, database: Database
) -> None:
    """Two days in UTC are one in Berlin."""
    schedule = make_schedule(keep_daily=2)
    new = backup(schedule, ago(days=1), slot="2026-01-10T23:30:00Z")
    old = backup(schedule, ago(days=1), slot="2026-01-11T02:00:00Z")
    keep(schedule, database, timezone="Europe/Berlin")
    assert pending_expiry() == {new.id}
    assert old.id in remaining()


def test_stricter_retention_policy_does_not_expire_pinned_backups(five: Five, database: Database) -> None:
    schedule, made = five
    BackupJob.objects.filter(id=made[4].id).update(pinned=True)
    keep(schedule, database, policy=Policy(keep_last=3))
    assert pending_expiry() == {made[3].id}


def test_backup_undeleted_or_pinned_after_a_retention_change_is_not_pruned(
    five: Five, database: Database
) -> None:
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=1))
    trash.undelete(made[3], by=database.user)
    trash.set_pinned(made[4], True, by=database.user)
    later(days=8)
    task.prune_due()
    assert remaining() == {each.id for each in (made[0], made[3], made[4])}


def test_expired_backups_are_kept_after_all_if_the_newer_ones_are_trashed_manually(
    five: Five, database: Database
) -> None:
    """The backups that the policy keeps were deleted manually in the meantime."""
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=2))
    for each in made[:2]:
        trash.move_to_trash(each, by=database.user)
    later(days=8)
    task.prune_due()
    assert pending_expiry() == set()
    assert remaining() == {each.id for each in made[:4]}


def test_queued_restore_postpones_deleting_a_backup_expired_by_a_retention_change(
    five: Five, database: Database, enqueue: Enqueue
) -> None:
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=4))
    enqueue("restore", {"backup_id": str(made[4].id)})
    later(days=8)
    assert task.prune_due() == 0
    assert pending_expiry() == {made[4].id}
    QueuedJob.objects.filter(queue="restore").update(status="failed")
    assert task.prune_due() == 1


def test_deleting_the_database_cancels_pending_expiry_from_a_retention_change(
    five: Five, database: Database
) -> None:
    keep(five[0], database, policy=Policy(keep_last=1))
    database.delete()
    later(days=8)
    assert task.prune_due() == 0
    assert pending_expiry() == set()
    assert len(remaining()) == 5


def test_with_the_trash_disabled_a_stricter_policy_deletes_at_the_next_prune(
    five: Five, database: Database, settings: Settings
) -> None:
    settings.TRASH_DAYS = 0
    schedule, made = five
    keep(schedule, database, policy=Policy(keep_last=1))
    assert pending_expiry() == set()
    assert task.prune_schedule(schedule) == 4
    assert remaining() == {made[0].id}


def test_prune_preview_lists_deletions_and_reasons_to_keep_and_changes_nothing(five: Five) -> None:
    schedule, made = five
    fates = preview_pruning(schedule, Policy(keep_last=1, keep_days=3))
    assert [(fate.backup.id, fate.delete) for fate in fates] == [
        (each.id, place > 1) for place, each in enumerate(made)
    ]
    assert fates[0].reasons == "the newest successful backup, 1 of the last 1, newer than 3 days"
    assert fates[4].reasons == ""
    assert task.prune_schedule(schedule) == 0, "to look changes nothing"


def test_prune_preview_lists_the_copies_whose_time_in_the_trash_has_ended(
    five: Five, database: Database
) -> None:
    schedule, made = five
    schedule = keep(schedule, database, policy=Policy(keep_last=3))
    made[4].copies.update(delete_after=ago(days=1))
    announced = {each.backup.id for each in preview_pruning(schedule, Policy.of(schedule)) if each.delete}
    task.prune_schedule(schedule)
    assert announced == {each.id for each in made} - remaining() == {made[4].id}
