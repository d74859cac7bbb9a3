"""A worker that copies or deletes stalls for longer than its lease, and then continues with stale state.

The other workers' actions run inside the call at which it stalls.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from django.utils import timezone

from jobs.catalog import deletion, trash
from jobs.catalog.copier.task import copy_due
from jobs.catalog.copier.transfer import Transfer
from jobs.catalog.copies import mark_corrupt, recheck_after_lost_lease
from jobs.catalog.storages import store_for
from jobs.models import BackupCopy, Storage
from pgbr.storage.base import StoreError, StoreInterrupted
from pgbr.storage.local.store import LocalStore
from pgbr.storage.object_names import globals_key
from pgbr.storage.s3.writer import S3Writer
from tests.jobs.catalog.copier.conftest import (
    MakeBackup,
    assert_good,
    due,
    during,
    failure,
    file_of,
    objects,
    planned,
)

pytestmark = pytest.mark.django_db(transaction=True)
Before = Callable[[object, str, Callable[[], object]], None]
FILES = ["dump", "globals", "manifest"]  # in the order in which they are written and deleted


@pytest.fixture
def before(monkeypatch: pytest.MonkeyPatch) -> Before:
    """`before(owner, name, act)`: once, before the next call of that."""

    def hook(owner: object, name: str, act: Callable[[], object]) -> None:
        honest = getattr(owner, name)

        def late(*arguments: Any, **keywords: Any) -> Any:
            monkeypatch.setattr(owner, name, honest)
            act()
            return honest(*arguments, **keywords)

        monkeypatch.setattr(owner, name, late)

    return hook


def make(copy: BackupCopy) -> None:
    due(copy)
    assert copy_due() == 1
    assert_good(copy)


def test_trashing_a_backup_while_its_only_copy_is_rechecked_keeps_the_file(
    stored: MakeBackup, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = stored()
    copy = backup.copies.get()
    mark_corrupt(copy.id, "one bad read")
    due(copy)
    during(monkeypatch, lambda: trash.move_to_trash(backup, by=backup.user))
    assert copy_due() == 0
    trash.undelete(backup, by=backup.user)
    make(copy)


def before_file(before: Before, file: str, owner: object, name: str, act: Callable[[], object]) -> None:
    """Act before the call for one of `FILES`, of a function that is called once for each."""
    for _ in range(FILES.index(file)):
        act = partial(before, owner, name, act)
    before(owner, name, act)


@pytest.mark.parametrize("file", FILES)
def test_stalled_copier_does_not_delete_a_local_file_that_its_successor_accepted(
    stored: MakeBackup, nas: Storage, before: Before, file: str
) -> None:
    def fail_late() -> None:
        make(copy)
        raise OSError(errno.EIO, "Input/output error")

    make(planned(stored(), nas))  # The first use of a directory also writes its marker.
    copy = planned(stored(), nas)
    before_file(before, file, os, "link", lambda: before(os, "unlink", fail_late))
    assert copy_due() == 0
    assert_good(copy)


@pytest.mark.parametrize("file", FILES)
def test_stalled_copier_does_not_delete_an_s3_object_that_its_successor_accepted(
    stored: MakeBackup, s3_storage: Storage, before: Before, file: str
) -> None:
    def no_answer() -> None:
        make(copy)
        raise StoreInterrupted("Told to stop.", transient=True)

    copy = planned(stored(), s3_storage)
    before_file(before, file, S3Writer, "_verify", no_answer)
    assert copy_due() == 0
    assert_good(copy)


@pytest.mark.parametrize("file", FILES)
def test_cleanup_that_an_outage_delays_does_not_delete_what_the_next_attempt_accepted(
    stored: MakeBackup, s3_storage: Storage, before: Before, monkeypatch: pytest.MonkeyPatch, file: str
) -> None:
    delayed: list[Callable[[], None]] = []

    def time_out(remove: Callable[[], None], name: str) -> None:
        delayed.append(remove)
        raise TimeoutError

    def no_answer() -> None:
        raise StoreError("The storage is unreachable.", transient=True)

    monkeypatch.setattr("pgbr.storage.s3.part_writer.in_background", time_out)
    copy = planned(stored(), s3_storage)
    before_file(before, file, S3Writer, "_verify", no_answer)
    assert copy_due() == 0
    make(copy)
    delayed[0]()
    assert_good(copy)


@pytest.mark.parametrize("file", FILES)
def test_object_that_was_stored_wrongly_is_not_left_for_the_next_attempt(
    stored: MakeBackup, s3_storage: Storage, before: Before, file: str
) -> None:
    def reject() -> None:
        raise StoreError("The storage ignored the KMS key.")

    planned(stored(), s3_storage)
    before_file(before, file, S3Writer, "_verify", reject)
    assert copy_due() == 0
    assert len(objects(s3_storage)) == FILES.index(file)


@pytest.mark.parametrize("file", FILES)
def test_unconfirmed_object_is_removed_if_its_copy_is_no_longer_recorded(
    stored: MakeBackup, s3_storage: Storage, before: Before, file: str
) -> None:
    def no_answer() -> None:
        copy.delete()
        raise StoreInterrupted("Told to stop.", transient=True)

    copy = planned(stored(), s3_storage)
    before_file(before, file, S3Writer, "_verify", no_answer)
    assert copy_due() == 0
    assert len(objects(s3_storage)) == FILES.index(file)


@pytest.mark.parametrize(("file", "then_fails"), [("globals", False), ("globals", True), ("manifest", False)])
def test_new_copy_that_loses_a_small_file_to_a_stalled_deletion_is_remade(
    stored: MakeBackup, nas: Storage, before: Before, file: str, then_fails: bool
) -> None:
    def refuse() -> None:
        raise StoreError("denied")

    def overtake() -> None:
        due(copy)
        deletion.delete_due()
        make(planned(backup, nas))
        if then_fails:
            before(LocalStore, "delete", refuse)

    backup = stored()
    copy = planned(backup, nas)
    make(copy)
    deletion.mark_copies(backup.copies.filter(storage=nas))
    before_file(before, file, LocalStore, "delete", overtake)
    deletion.delete_due()
    make(backup.copies.get(storage=nas))


def test_only_copy_stays_usable_without_its_globals_and_is_queued_for_verification(
    stored: MakeBackup, first: Storage
) -> None:
    copy = stored().copies.get()
    store_for(first).delete(globals_key(copy.storage_key))
    recheck_after_lost_lease(store_for(first), first.id, copy.storage_key)
    copy.refresh_from_db()
    assert copy.state == "good"
    assert copy.verify_wanted


def test_copy_being_deleted_is_not_completed_after_its_backup_leaves_the_trash(
    stored: MakeBackup, nas: Storage, before: Before
) -> None:
    def taken_back() -> None:
        trash.undelete(backup, by=backup.user)
        due(copy)
        copy_due()

    backup = stored()
    copy = planned(backup, nas)
    before(Transfer, "_write_sidecars", lambda: trash.move_to_trash(backup, by=backup.user))
    before(Transfer, "delete_written", taken_back)
    copy_due()
    assert BackupCopy.objects.get(id=copy.id).state == "deleting"


def test_repaired_copy_deleted_by_a_stalled_worker_is_marked_failed_and_remade(
    stored: MakeBackup, nas: Storage, before: Before
) -> None:
    copy = planned(stored(), nas)
    make(copy)
    file_of(copy).write_bytes(b"x")
    mark_corrupt(copy.id, "cut short")
    due(copy)
    before(LocalStore, "delete", lambda: make(copy))
    copy_due()
    assert "lease had expired" in failure(copy, attempts=0)
    make(copy)


def test_reinstated_copy_deleted_by_a_stalled_worker_is_marked_failed(
    stored: MakeBackup, before: Before
) -> None:
    copies = stored().copies.all()
    deletion.mark_copies(copies)
    before(deletion, "_delete_objects", lambda: copies.update(state="good", attempts=0))
    deletion.delete_due()
    assert "lease had expired" in failure(copies.get(), attempts=0)


def test_stalled_deletions_failure_does_not_revive_a_copy_another_worker_deletes(
    stored: MakeBackup, before: Before
) -> None:
    copies = stored().copies.all()
    deletion.mark_copies(copies)
    late = deletion._lease_next(copies)
    assert late is not None
    due(late)
    before(deletion, "_delete_objects", lambda: deletion._postpone(late, timezone.now(), error="timeout"))
    deletion.delete_due()
    assert not copies.exists()


@pytest.mark.parametrize("at", ["_put", "unlink"])
def test_stalled_copier_keeps_a_new_copy_made_under_the_same_object_path(
    stored: MakeBackup, nas: Storage, before: Before, at: str
) -> None:
    def anew() -> None:
        deletion.mark_copies(backup.copies.filter(storage=nas))
        due(copy)
        deletion.delete_due()
        make(planned(backup, nas))

    backup = stored()
    copy = planned(backup, nas)
    store_for(nas).prepare()
    store_for(nas).put_bytes("shop/keeps-the-folder", b"")
    before(os, "link", lambda: before(Transfer if at == "_put" else os, at, anew))
    copy_due()
    assert_good(backup.copies.get(storage=nas))


def test_corrupt_copy_that_cannot_be_deleted_is_queued_for_verification(
    stored: MakeBackup, before: Before
) -> None:
    def refuse() -> None:
        raise StoreError("denied")

    copies = stored().copies.all()
    mark_corrupt(copies.get().id, "other bytes")
    deletion.mark_copies(copies)
    before(LocalStore, "delete", refuse)
    deletion.delete_due()
    assert copies.get().verify_wanted
