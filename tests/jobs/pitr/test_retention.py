"""Retention of base backups and WAL."""

from datetime import timedelta
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db.models import F
from django.utils import timezone

from dashboard.wiring.upkeep import TASKS
from jobs.catalog.deletion import delete_due
from jobs.catalog.lost_wal import mark_lost
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage
from jobs.models.pitr import BaseBackup, PitrServer, RecoveryPoint, WalFile
from jobs.pitr import retention
from jobs.pitr.retention import hold_retention, prune, prune_due
from jobs.pitr.wal.wal_files import live_files
from jobs.pitr.windows import plan_recovery
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from tests import s3server
from tests.jobs.pitr import stored
from tests.jobs.pitr.stored import SEGMENT, day, drop_table, put_base, put_days, put_history, put_wal, spans
from tests.waiting import until


@pytest.fixture
def server(superuser: User, tmp_path: Path) -> PitrServer:
    """A server that keeps 7 days, so its cutoff is day 23."""
    return stored.make_server(superuser, stored.folder_storage(tmp_path / "storage"))


def make_due() -> None:
    soon = timezone.now() + timedelta(hours=1)
    WalFile.objects.filter(delete_after__lt=soon).update(delete_after=day(0))


def settle(server: PitrServer) -> None:
    """Apply retention, and again after the delay before deletion."""
    prune(server)
    make_due()
    prune(server)
    delete_due()


def segments(server: PitrServer) -> list[float]:
    return sorted(
        start / SEGMENT for start in WalFile.objects.filter(server=server).values_list("start_lsn", flat=True)
    )


def add_job(server: PitrServer, queue: str) -> QueuedJob:
    return QueuedJob.objects.create(user=server.user, queue=queue, payload={"pitr_server_id": str(server.pk)})


def test_retention_keeps_the_newest_base_backup_before_the_cutoff_and_all_later_wal(
    server: PitrServer,
) -> None:
    put_base(server, 18.5)
    kept = [put_base(server, 21.5, start=20.5), put_base(server, 27.5)]
    put_days(server, 18, 29)
    for at in (19.5, 22.5):
        point = drop_table(at)
        point.server = server
        point.save()
    settle(server)
    assert (spans(server), segments(server)) == ([(21.5, 30)], list(range(20, 30)))
    assert set(BaseBackup.objects.all()) == set(kept)
    assert plan_recovery(server, point=RecoveryPoint.objects.get()).base == kept[0]
    recorded = {
        *WalFile.objects.values_list("storage_key", flat=True),
        *(base.backup.storage_key for base in kept),
    }
    assert stored.stored_keys(server) == {f"{key}{end}" for key in recorded for end in ("", ".json")}


def test_retention_keeps_the_last_recovery_window_while_wal_streaming_is_broken(server: PitrServer) -> None:
    for at in (1.5, 2.5, 9.5):
        put_base(server, at)
    put_days(server, 1, 9)
    put_base(server, 20.5)  # Base backups went on, but their WAL was never stored.
    settle(server)
    assert spans(server) == [(2.5, 10)]


def test_retention_keeps_the_window_before_a_wal_gap_until_a_newer_one_is_old_enough(
    server: PitrServer,
) -> None:
    put_base(server, 1.5)
    put_days(server, 1, 2)
    put_base(server, 25.5)
    put_days(server, 25, 29)
    settle(server)
    assert spans(server) == [(1.5, 3), (25.5, 30)]
    server.keep_days = 4
    settle(server)
    assert (spans(server), segments(server)[0]) == ([(25.5, 30)], 25)


def test_retention_keeps_an_intact_base_backup_when_the_newer_one_is_corrupt(server: PitrServer) -> None:
    put_base(server, 19.5)
    BackupCopy.objects.filter(backup=put_base(server, 21.5).backup).update(state="failed")
    put_days(server, 19, 29)
    settle(server)
    assert spans(server) == [(19.5, 30)]


def test_retention_keeps_the_wal_of_a_missing_base_backup_and_requests_a_new_backup(
    server: PitrServer,
) -> None:
    server.database = Database.objects.create(user=server.user, name="shop")
    server.save()
    put_base(server, 19.5)
    put_days(server, 19, 29)
    settle(server)
    assert not QueuedJob.objects.exists()
    BackupCopy.objects.update(state="failed")
    settle(server)
    assert (spans(server), QueuedJob.objects.get().queue) == ([], "backup")
    BackupCopy.objects.update(state="good")
    assert spans(server) == [(19.5, 30)]


def test_retention_keeps_a_parent_timelines_base_backup_while_a_new_timeline_needs_it(
    server: PitrServer,
) -> None:
    put_base(server, 1.5)
    put_base(server, 3.5)  # on the abandoned branch
    put_days(server, 1, 4)
    put_history(server, 2, (1, 2.5))
    put_wal(server, 2, 3, 20, timeline=2)
    put_wal(server, 3, 4, 30, timeline=2)
    settle(server)
    assert spans(server) == [(1.5, 30)]
    BaseBackup.objects.filter(pk=put_base(server, 3.75, timeline=2).pk).update(consistent_at=day(21))
    settle(server)
    assert spans(server) == [(21, 30)]
    assert list(WalFile.objects.values_list("timeline", "start_lsn")) == [(2, 3 * SEGMENT)]


def test_wal_without_a_base_backup_expires_unless_one_is_running(server: PitrServer) -> None:
    put_days(server, 1, 3)
    job = add_job(server, "backup")
    now = timezone.now()
    claim = {"claim_id": job.id, "locked_by": "worker", "locked_at": now, "heartbeat_at": now}
    QueuedJob.objects.update(status="active", **claim)
    settle(server)
    assert segments(server) == [1, 2, 3]
    job.delete()
    settle(server)
    assert segments(server) == [3], "the receiver resumes from the newest segment"


def test_wal_retention_deletes_nothing_during_a_recovery_or_while_pitr_is_disabled(
    server: PitrServer,
) -> None:
    put_base(server, 18.5)
    put_base(server, 21.5)
    put_wal(server, 18, 18.5, 18.5)
    put_days(server, 18, 29)
    before, job = stored.stored_keys(server), add_job(server, "restore")
    settle(server)
    job.delete()
    PitrServer.objects.update(enabled=False)
    settle(server)
    assert (prune_due(), stored.stored_keys(server), spans(server)) == (0, before, [(18.5, 30)])


def test_retention_hold_blocks_wal_pruning_already_in_progress_until_it_expires(
    server: PitrServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_base(server, 18.5)
    put_base(server, 21.5)
    put_days(server, 18, 29)

    def prune_while_held(*arguments: object) -> int:
        with hold_retention(server):
            return prune(server)

    with monkeypatch.context() as patch:
        patch.setattr(retention, "prune", prune_while_held)
        prune_due()
    settle(server)
    assert spans(server) == [(18.5, 30)]
    PitrServer.objects.update(pruned_at=F("pruned_at") - retention.HOLD.duration)
    prune_due()
    assert spans(server) == [(21.5, 30)]


@pytest.mark.django_db(transaction=True)
def test_wal_retention_hold_is_renewed_while_it_is_held(
    server: PitrServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "HOLD_RENEWAL_SECONDS", 0.05)
    with hold_retention(server):
        PitrServer.objects.update(pruned_at=None)
        until(PitrServer.objects.filter(pruned_at__gt=timezone.now()).exists, "the hold is renewed")


def test_retention_keeps_a_pinned_base_backup_and_expires_missing_wal_normally(server: PitrServer) -> None:
    BackupJob.objects.filter(id=put_base(server, 18.5).backup_id).update(pinned=True)
    put_base(server, 21.5)
    files = put_days(server, 18, 29)
    mark_lost(server, [files[19].pk, files[29].pk], "", missing=True)
    server.keep_days = 6
    settle(server)
    assert (BaseBackup.objects.count(), segments(server)) == (2, list(range(21, 30)))


def test_upkeep_deletes_superseded_partial_wal_files_after_a_delay(server: PitrServer) -> None:
    assert "jobs.pitr.retention.prune_due" in {task.name for task in TASKS}
    put_wal(server, 1, 1.5, 29)
    whole = put_wal(server, 1, 2, 30)
    assert prune_due() == 0
    make_due()
    assert prune_due() == 0, "the server is not due again yet"
    PitrServer.objects.update(pruned_at=None)
    assert (prune_due(), list(WalFile.objects.all())) == (1, [whole])


@pytest.mark.parametrize("transient", [False, True])
def test_failed_wal_file_deletion_keeps_its_record_and_is_retried(
    server: PitrServer, monkeypatch: pytest.MonkeyPatch, transient: bool
) -> None:
    def refuse(self: LocalStore, key: str) -> None:
        raise StoreError("Access denied.", transient=transient)

    part = put_wal(server, 1, 1.5, 29)
    put_wal(server, 1, 2, 30)
    monkeypatch.setattr(LocalStore, "delete", refuse)
    settle(server)
    part.refresh_from_db()
    assert part.delete_after
    assert (part.delete_after < timezone.now()) == transient
    monkeypatch.undo()
    WalFile.objects.filter(pk=part.pk).update(delete_after=day(0))
    assert prune(server) == 1


def test_wal_and_base_backups_under_s3_object_lock_are_kept_until_the_lock_expires(
    superuser: User, s3_storage: Storage
) -> None:
    client, s3_storage.bucket = s3server.shared().client(), f"{s3_storage.bucket}-locked"
    client.create_bucket(Bucket=s3_storage.bucket, ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 3}}
    client.put_object_lock_configuration(
        Bucket=s3_storage.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    s3_storage.save()
    server = stored.make_server(superuser, s3_storage)
    old = put_base(server, 1.5)
    put_base(server, 2.5)
    first = put_wal(server, 1, 2, 2)
    last = put_wal(server, 2, 3, 30)
    before = stored.stored_keys(server)
    settle(server)
    first.refresh_from_db()
    assert (stored.stored_keys(server), spans(server), list(live_files(server))) == (
        before,
        [(2.5, 30)],
        [last],
    )
    assert first.delete_after
    assert day(32.9) < first.delete_after < day(33.1)
    assert BackupCopy.objects.get(backup=old.backup).locked_until
