"""By default, neither an extra run nor failed drills make retention delete the last good backup."""

from datetime import UTC, datetime, timedelta

import pytest

from jobs.catalog import trash
from jobs.models import BackupCopy, BackupJob
from schedules import services
from schedules.prune import task
from schedules.retention import Policy
from tests.schedules.conftest import RARELY, ago
from tests.schedules.retention.conftest import later, objects

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def hours_into_day(days_ago, hours):
    midnight = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    return midnight - timedelta(days=days_ago) + timedelta(hours=hours)


def schedule_with(database, **rules):
    return services.create(
        database, services.Plan("nightly", RARELY, policy=Policy(**rules)), by=database.user
    )


def ids(*backups):
    return {str(backup.id) for backup in backups}


@pytest.mark.parametrize("is_rerun", [False, True])
def test_backup_that_an_extra_run_displaces_goes_through_the_trash(database, backup, storage, is_rerun):
    schedule = schedule_with(database, keep_daily=7)
    good = backup(schedule, hours_into_day(1, 3))
    slot = None
    if is_rerun:
        slot = hours_into_day(1, 14)
        backup(schedule, hours_into_day(1, 13), slot=None, status="failed", rerun_at=slot)
    after_accident = backup(schedule, hours_into_day(1, 14), slot=slot)

    task.prune_schedule(schedule)

    assert objects(storage) == ids(good, after_accident)
    later(days=6)
    task.prune_schedule(schedule)
    assert objects(storage) == ids(good, after_accident)
    later(days=2)
    task.prune_schedule(schedule)
    assert objects(storage) == ids(after_accident)


def test_displaced_backup_can_be_taken_out_of_the_trash(database, backup, storage):
    schedule = schedule_with(database, keep_last=1)
    good = backup(schedule, ago(hours=2), slot=None)
    extra = backup(schedule, ago(hours=1), slot=None)
    task.prune_schedule(schedule)

    trash.undelete(good, by=database.user)

    later(days=8)
    task.prune_schedule(schedule)
    assert objects(storage) == ids(good, extra)


def test_scheduled_run_after_an_extra_one_deletes_immediately(database, backup, storage):
    schedule = schedule_with(database, keep_daily=2)
    backup(schedule, hours_into_day(3, 3))
    displaced = backup(schedule, hours_into_day(2, 3))
    extra = backup(schedule, hours_into_day(2, 14), slot=None)
    newest = backup(schedule, hours_into_day(1, 3))

    task.prune_schedule(schedule)

    assert objects(storage) == ids(displaced, extra, newest)
    assert BackupCopy.objects.get(delete_after__isnull=False).backup == displaced


@pytest.mark.parametrize("result", ["proven", "partly"])
def test_last_backup_that_passed_a_drill_is_kept_when_later_ones_fail(database, backup, storage, result):
    schedule = schedule_with(database, keep_last=2)
    backup(schedule, ago(days=4), proof=result)
    tested = backup(schedule, ago(days=3), proof=result)
    failed = [backup(schedule, ago(days=days), proof="failed") for days in (2, 1)]

    task.prune_schedule(schedule)

    assert objects(storage) == ids(tested, *failed)


@pytest.mark.parametrize(
    ("rules", "proof"), [({"keep_last": 2, "keep_daily": 7}, None), ({"keep_daily": 7}, "proven")]
)
def test_backup_that_another_rule_held_for_a_day_goes_through_the_trash(
    database, backup, storage, rules, proof
):
    schedule = schedule_with(database, **rules)
    good = backup(schedule, hours_into_day(2, 3), proof=proof)
    backup(schedule, hours_into_day(2, 14), slot=None)
    task.prune_schedule(schedule)

    backup(schedule, hours_into_day(1, 3), proof=proof)
    task.prune_schedule(schedule)

    assert str(good.id) in objects(storage)


def test_displaced_backup_stays_if_it_becomes_the_only_tested_one(database, backup, storage):
    schedule = schedule_with(database, keep_daily=7)
    good = backup(schedule, hours_into_day(1, 3))
    backup(schedule, hours_into_day(1, 14), slot=None, proof="failed")
    task.prune_schedule(schedule)

    BackupJob.objects.filter(id=good.id).update(proof="proven")
    later(days=8)
    task.prune_schedule(schedule)

    assert str(good.id) in objects(storage)
