"""Storages in trouble, backups that go in the middle, copiers that meet each other."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from django.db import connection
from django.utils import timezone

from jobs.catalog import deletion, trash
from jobs.catalog.copier import lease
from jobs.catalog.copier.lease import claim_next_copy
from jobs.catalog.copier.task import copy_due
from jobs.catalog.copier.transfer import Transfer
from jobs.catalog.storages import store_for
from jobs.metadata import connections
from jobs.models import BackupCopy, BackupJob, Storage
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from pgbr.util import shutdown
from tests.at_once import at_once
from tests.jobs.catalog.copier.conftest import MakeBackup, assert_good, due, during, failure, objects, planned
from tests.pgbr.storage.stores import content
from tests.stored_files import files_in
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def test_failing_storage_is_tried_once_per_round_and_blocks_no_other_copies(
    stored: MakeBackup, nas: Storage, other: Storage
) -> None:
    Path(nas.folder).write_text("in the way")
    backups = [stored() for _ in range(3)]
    away, fine = [planned(b, nas) for b in backups], [planned(b, other) for b in backups]
    assert copy_due() == 3
    for copy in fine:
        assert_good(copy)
    rows = [BackupCopy.objects.get(id=copy.id) for copy in away]
    assert sorted(row.attempts for row in rows) == [0, 0, 1]
    assert {row.state for row in rows} == {"writing", "failed"}
    assert all(str(nas.folder) in (row.error or "") for row in rows)
    assert claim_next_copy() is None
    Path(nas.folder).unlink()
    due(*away)
    assert copy_due() == 3
    for copy in away:
        assert_good(copy)


def test_failed_copy_is_retried_with_exponential_backoff_up_to_an_hour(
    stored: MakeBackup, nas: Storage
) -> None:
    Path(nas.folder).write_text("in the way")
    copy = planned(stored(), nas)
    pauses = []
    for attempt in range(1, 9):
        copy_due()
        failure(copy, attempt)
        assert copy.next_attempt_at is not None
        pauses.append(round((copy.next_attempt_at - timezone.now()).total_seconds(), -1))
        due(copy)
    assert pauses == [60, 120, 240, 480, 960, 1920, 3600, 3600]


def test_internal_error_fails_only_the_affected_copy(
    stored: MakeBackup, nas: Storage, other: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup, honest = stored(), LocalStore.prepare

    def broken(self: LocalStore) -> None:
        if "nas" in self.name:
            raise KeyError("oops")
        honest(self)

    monkeypatch.setattr(LocalStore, "prepare", broken)
    copy, fine = planned(backup, nas), planned(backup, other)
    assert copy_due() == 1
    assert "Internal error in pgbr (KeyError: 'oops')" in failure(copy)
    assert_good(fine)


def test_worker_shutdown_releases_a_copy_in_progress_immediately(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = planned(stored(content(5_000_000)), nas)
    during(monkeypatch, shutdown.request)
    assert copy_due() == 0
    copy.refresh_from_db()
    assert (copy.state, copy.claim_id, copy.attempts, objects(nas)) == ("writing", None, 0, set())
    assert copy.begun_at is not None
    shutdown._requested.clear()
    assert copy_due() == 1


# Gone meanwhile -----------------------------------------------------------------------------------


def gone(how: str, copy: BackupCopy) -> None:
    if how == "deleted":
        BackupJob.objects.filter(id=copy.backup_id).delete()
    elif how == "trashed":
        BackupJob.objects.filter(id=copy.backup_id).update(trashed_at=timezone.now())
    else:
        BackupCopy.objects.filter(id=copy.id).update(state="deleting")


@pytest.mark.parametrize("how", ["deleted", "trashed", "being deleted"])
@pytest.mark.parametrize("late", [False, True])
def test_backup_deleted_or_trashed_while_being_copied_leaves_no_copied_file(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch, how: str, late: bool
) -> None:
    """`late`: when all bytes were sent and the object is there, but not the verdict."""
    copy = planned(stored(content(3_000_000)), nas)
    if late:
        honest = Transfer._put

        def put(self: Transfer, key: str, *of: Any, **more: Any) -> None:
            honest(self, key, *of, **more)
            gone(how, copy)

        monkeypatch.setattr(Transfer, "_put", put)
    else:
        during(monkeypatch, lambda: gone(how, copy))
    assert copy_due() == 0
    assert objects(nas) == set()
    assert files_in(nas.folder) == []
    left = BackupCopy.objects.filter(id=copy.id).values_list("state", flat=True)
    assert list(left) == ([] if how == "deleted" else ["deleting"])  # a late write may still arrive


def test_permanent_deletion_during_a_copy_removes_all_files_and_rows(
    stored: MakeBackup, first: Storage, nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = stored(content(3_000_000))
    copy = planned(backup, nas)
    during(monkeypatch, lambda: trash.delete_permanently(backup, by=backup.user))
    assert copy_due() == 0
    due(*backup.copies.all())
    deletion.delete_due()
    assert (objects(first), objects(nas)) == (set(), set())
    assert not BackupJob.objects.filter(id=backup.id).exists()
    assert not BackupCopy.objects.filter(id=copy.id).exists()


@pytest.mark.parametrize("late", [False, True])
def test_copier_whose_lease_expired_leaves_its_successors_copy_intact(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch, late: bool
) -> None:
    """The first one slept past its lease: the second has made the copy when it wakes up."""
    copy, honest = planned(stored(content(3_000_000)), nas), Transfer._put
    taken: list[int] = []

    def overtake() -> None:
        monkeypatch.undo()
        due(copy)
        taken.append(copy_due())

    def put(self: Transfer, key: str, *of: Any, **more: Any) -> None:
        honest(self, key, *of, **more)
        if key.endswith(".json"):
            overtake()

    if late:
        monkeypatch.setattr(Transfer, "_put", put)
    else:
        during(monkeypatch, overtake)
    assert copy_due() == 0
    assert taken == [1]
    assert_good(copy)
    assert len(objects(nas)) == 3


@pytest.mark.parametrize("told", [True, False])
def test_partial_file_of_a_killed_copier_is_removed_on_the_next_attempt(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch, told: bool
) -> None:
    """Whether or not it came to tell its name; nor does every store list what is unfinished."""
    copy, store = planned(stored(), nas), store_for(nas)
    store.prepare()
    left = store.writer(copy.storage_key)
    left.write(b"half of it")
    if told:
        BackupCopy.objects.filter(id=copy.id).update(upload_token=left.token)
        monkeypatch.setattr(LocalStore, "discard_all", lambda *_: None)
    assert copy_due() == 1
    assert_good(copy)
    assert list(Path(nas.folder).rglob("*.part")) == []


@pytest.mark.django_db(transaction=True)
def test_of_many_copiers_each_copy_is_made_once(stored: MakeBackup, nas: Storage, other: Storage) -> None:
    rows = [planned(backup, storage) for backup in (stored(), stored()) for storage in (nas, other)]
    assert sum(at_once(4, copy_due)) == 4
    for copy in rows:
        assert_good(copy)


def test_copy_row_is_kept_if_removing_its_files_fails(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = planned(stored(), nas)
    honest = Transfer._put

    def put(self: Transfer, key: str, *of: Any, **more: Any) -> None:
        honest(self, key, *of, **more)
        gone("trashed", copy)

    def refuse(self: LocalStore, key: str) -> None:
        raise StoreError("read-only by now")

    monkeypatch.setattr(Transfer, "_put", put)
    monkeypatch.setattr(LocalStore, "delete", refuse)
    assert copy_due() == 0
    assert BackupCopy.objects.filter(id=copy.id).exists()  # whoever empties the trash finds the objects by it


# Connections and memory ---------------------------------------------------------------------------


@pytest.mark.django_db(transaction=True)
def test_the_lease_is_renewed_and_no_connection_held_while_bytes_flow(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jobs.catalog.copier.lease.RENEW_SECONDS", 0.05)
    copy = planned(stored(content(3_000_000)), nas)
    seen: list[bool] = []

    def wait() -> None:
        seen.append(connection.connection is None)
        due(copy)
        until(lambda: (held := until_of(copy)) and held > timezone.now(), "the lease is renewed")

    during(monkeypatch, wait)
    assert copy_due() == 1
    assert seen == [True]
    assert_good(copy)


def test_a_renewal_just_after_the_final_write_does_not_fail_the_copy(
    stored: MakeBackup, nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    planned(stored(content(1000)), nas)
    held = claim_next_copy()
    assert held is not None
    briefly = connections.release_connection

    @contextmanager
    def renewing_afterwards() -> Iterator[None]:
        yield
        monkeypatch.setattr(lease, "release_connection", briefly)
        with pytest.raises(lease.LeaseLost):
            held.renew()

    monkeypatch.setattr(lease, "release_connection", renewing_afterwards)
    held.write(state="good", completed_at=timezone.now())
    assert held.claimed.get().state == "good"


def until_of(copy: BackupCopy) -> datetime | None:
    return BackupCopy.objects.values_list("next_attempt_at", flat=True).get(id=copy.id)


def test_copying_a_50_mb_backup_uses_less_than_6_mb_of_memory(stored: MakeBackup, nas: Storage) -> None:
    copy = planned(stored(content(50_000_000)), nas)
    tracemalloc.start()
    assert copy_due() == 1
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    copy.refresh_from_db()
    assert copy.state == "good"
    assert peak < 6_000_000
