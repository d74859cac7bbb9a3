"""In a race, the second transaction sees the first one's result, and the last valid copy is kept."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest
from django.db import connection, transaction

from jobs.catalog import deletion, trash
from jobs.models import BackupCopy, BackupJob, Database, Storage
from jobs.models.storage import CopyState
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.services import ServiceError
from schedules.models import Schedule
from schedules.prune import task
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.retention.conftest import Backup, objects, remaining
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

Aside = Callable[[Callable[[], object]], Future[object]]


def run_and_close_connection(work: Callable[[], object]) -> object:
    try:
        return work()
    finally:
        connection.close()


@pytest.fixture
def aside() -> Iterator[Aside]:
    """Run something in another thread, on a connection of its own."""
    with ThreadPoolExecutor(6) as pool:
        yield lambda work: pool.submit(run_and_close_connection, work)


@contextmanager
def held_open(aside: Aside, work: Callable[[], object]) -> Iterator[Future[object]]:
    """Run `work` in another thread's transaction, which commits when this block ends."""
    done, commit = threading.Event(), threading.Event()

    def run() -> object:
        with transaction.atomic():
            result = work()
            done.set()
            assert commit.wait(30)
        return result

    running = aside(run)
    try:
        assert done.wait(30)
        yield running
    finally:
        commit.set()


def is_waiting_for_lock(running: Future[object]) -> bool:
    """Return whether a session is waiting for a lock. Fail if `running` has already finished."""
    assert not running.done(), running.result()
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'")
        return bool(cursor.fetchone()[0])


Three = tuple[Schedule, list[BackupJob]]


@pytest.fixture
def three(make_schedule: MakeSchedule, backup: Backup) -> Three:
    """A schedule that keeps one of its three backups, the newest first."""
    schedule = make_schedule(keep_last=1)
    return schedule, [backup(schedule, ago(days=days)) for days in (1, 2, 3)]


def test_prune_waits_for_a_concurrent_pin_and_keeps_the_pinned_backup(three: Three, aside: Aside) -> None:
    schedule, made = three
    with held_open(aside, lambda: trash.set_pinned(made[1], True, by=made[1].user)):
        pruning = aside(lambda: task.prune_schedule(schedule))
        until(lambda: is_waiting_for_lock(pruning), "prune waits for the pin")
    assert pruning.result(30) == 1
    assert remaining() == {made[0].id, made[1].id}


def test_pinning_a_backup_that_a_concurrent_prune_is_deleting_is_refused(
    three: Three, aside: Aside, storage: Storage
) -> None:
    schedule, made = three
    mark = lambda: deletion.mark_expired(schedule.id, storage.id, [made[1].id])  # noqa: E731
    with held_open(aside, mark):
        pinning = aside(lambda: trash.set_pinned(made[1], True, by=made[1].user))
        until(lambda: is_waiting_for_lock(pinning), "the pin waits for prune")
    with pytest.raises(ServiceError, match="already being deleted"):
        pinning.result(30)
    assert not BackupJob.objects.get(id=made[1].id).pinned


def order(backup: BackupJob, database: Database) -> object:
    wanted = RestoreOrder(database, "new", "shop_again", {}, backup)
    return enqueue_restore(wanted, by=database.user)


def test_prune_waits_for_a_restore_being_queued_and_keeps_its_backup(
    three: Three, aside: Aside, database: Database
) -> None:
    schedule, made = three
    with held_open(aside, lambda: order(made[1], database)):
        pruning = aside(lambda: task.prune_schedule(schedule))
        until(lambda: is_waiting_for_lock(pruning), "prune waits for the restore")
    assert pruning.result(30) == 1
    assert remaining() == {made[0].id, made[1].id}


def test_restore_of_a_backup_that_a_concurrent_prune_is_deleting_is_refused(
    three: Three, aside: Aside, database: Database, storage: Storage
) -> None:
    schedule, made = three
    mark = lambda: deletion.mark_expired(schedule.id, storage.id, [made[1].id])  # noqa: E731
    with held_open(aside, mark):
        ordering = aside(lambda: order(made[1], database))
        until(lambda: is_waiting_for_lock(ordering), "the restore waits for prune")
    with pytest.raises(ServiceError, match=r"is being deleted\. Select another backup"):
        ordering.result(30)


def test_emptying_the_trash_skips_a_backup_whose_restore_is_being_queued(
    three: Three, aside: Aside, database: Database
) -> None:
    _, made = three
    BackupJob.objects.filter(id=made[1].id).update(trashed_at=ago(days=9))
    with held_open(aside, lambda: order(made[1], database)):
        assert aside(trash.delete_expired).result(30) == 0, "it does not wait for one row"
    assert trash.delete_expired() == 0
    assert made[1].id in remaining()


def test_backup_undeleted_while_the_trash_is_being_emptied_is_kept(three: Three, aside: Aside) -> None:
    _, made = three
    BackupJob.objects.filter(id=made[1].id).update(trashed_at=ago(days=9))
    with held_open(aside, lambda: trash.undelete(made[1], by=made[1].user)):
        assert aside(trash.delete_expired).result(30) == 0
    assert trash.delete_expired() == 0
    assert BackupJob.objects.get(id=made[1].id).pinned


def test_prune_keeps_the_next_backup_if_the_newest_is_trashed_concurrently(
    three: Three, aside: Aside
) -> None:
    """Prune has already decided, and then finds that the backup it meant to keep is in the trash."""
    schedule, made = three
    with held_open(aside, lambda: trash.move_to_trash(made[0], by=made[0].user)):
        pruning = aside(lambda: task.prune_schedule(schedule))
        until(lambda: is_waiting_for_lock(pruning), "prune waits for the newest")
    pruning.result(30)
    task.prune_schedule(schedule)
    assert remaining() == {made[0].id, made[1].id}
    assert BackupCopy.objects.filter(backup=made[1], state=CopyState.GOOD).exists()


def test_prune_keeps_the_next_backup_if_the_newest_copy_fails_concurrently(
    three: Three, aside: Aside
) -> None:
    schedule, made = three

    def lose() -> None:
        BackupCopy.objects.filter(backup=made[0]).update(state=CopyState.FAILED)

    with held_open(aside, lose):
        pruning = aside(lambda: task.prune_schedule(schedule))
        until(lambda: is_waiting_for_lock(pruning), "prune waits for the newest copy")
    pruning.result(30)
    assert BackupCopy.objects.filter(backup=made[1], state=CopyState.GOOD).exists()


def test_prune_waits_for_a_concurrent_policy_change_and_applies_the_new_policy(
    three: Three, aside: Aside
) -> None:
    schedule, _ = three

    def loosen() -> None:
        Schedule.objects.filter(id=schedule.id).update(keep_last=9)

    with held_open(aside, loosen):
        pruning = aside(lambda: task.prune_schedule(schedule))
        until(lambda: is_waiting_for_lock(pruning), "prune waits for the schedule")
    assert pruning.result(30) == 0
    assert len(remaining()) == 3


def test_retention_policy_change_waits_until_prune_has_marked_the_expired_copies(
    three: Three, aside: Aside, storage: Storage
) -> None:
    schedule, _ = three
    with held_open(aside, lambda: task._mark_expired(schedule.id, storage.id)):
        loosening = aside(lambda: Schedule.objects.filter(id=schedule.id).update(keep_last=9))
        until(lambda: is_waiting_for_lock(loosening), "the policy waits for prune")
    assert loosening.result(30) == 1


@transaction.atomic
def test_outdated_retention_decision_never_expires_the_newest_backup(three: Three, storage: Storage) -> None:
    schedule, made = three
    assert deletion.mark_expired(schedule.id, storage.id, [each.id for each in made]) == []
    assert deletion.mark_expired(schedule.id, storage.id, [made[0].id, made[1].id]) == []
    (marked,) = deletion.mark_expired(schedule.id, storage.id, [made[0].id, made[2].id])
    assert BackupCopy.objects.get(id=marked).backup_id == made[2].id


def test_concurrent_prunes_delete_each_copy_once(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage, aside: Aside
) -> None:
    schedule = make_schedule(keep_last=2)
    made = [backup(schedule, ago(hours=hours)) for hours in range(12)]
    pruning = [aside(lambda: task.prune_schedule(schedule)) for _ in range(3)]
    assert sum(int(str(each.result(30))) for each in pruning) == 10
    assert remaining() == {made[0].id, made[1].id}
    assert objects(storage) == {str(made[0].id), str(made[1].id)}


def disturb(schedule: Schedule, backups: list[BackupJob], seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311
    for _ in range(8):
        what = chance.choice(["prune", "policy", "retry", "give up"])
        if what == "prune":
            task.prune_schedule(schedule)
        elif what == "policy":
            policy = {"keep_last": chance.randint(1, 3), "keep_bytes": chance.choice([None, 1, 60])}
            Schedule.objects.filter(id=schedule.id).update(**policy)
        elif what == "retry":
            deletion.delete_due()
        else:
            copies = BackupCopy.objects.filter(backup=chance.choice(backups), state=CopyState.GOOD)
            copies.update(delete_after=ago(days=1))


def test_a_valid_copy_survives_random_concurrent_prunes_and_policy_changes(
    make_schedule: MakeSchedule, backup: Backup, storage: Storage, aside: Aside
) -> None:
    """Prunes, policy changes and copy expiries run concurrently in random order."""
    schedule = make_schedule(keep_last=1)
    made = [backup(schedule, ago(hours=hours)) for hours in range(8)]
    for each in [aside(partial(disturb, schedule, made, seed)) for seed in range(4)]:
        each.result(60)
    good = BackupCopy.objects.filter(state=CopyState.GOOD).values_list("backup_id", flat=True)
    assert good
    assert {str(each) for each in good} <= objects(storage)
