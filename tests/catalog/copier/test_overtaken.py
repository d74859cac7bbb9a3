"""Who copies or deletes stands still for longer than its lease, and then goes on with what it had in hand.

What others do meanwhile is done inside the call at which it stands still.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

import pytest
from django.utils import timezone

from jobs.catalog import deletion, trash
from jobs.catalog.copier.task import copy_due
from jobs.catalog.copier.transfer import Transfer
from jobs.catalog.copies import mark_damaged
from jobs.catalog.storages import store_for
from jobs.models import BackupCopy, Storage
from jobs.storage.base import StoreError, StoreInterrupted
from jobs.storage.local.store import LocalStore
from jobs.storage.s3.writer import S3Writer
from tests.catalog.copier.conftest import MakeBackup, assert_good, due, during, failure, file_of, planned

pytestmark = pytest.mark.django_db(transaction=True)
Before = Callable[[object, str, Callable[[], object]], None]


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


def test_the_trash_keeps_an_only_copy_that_was_being_looked_at_again(
    stored: MakeBackup, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = stored()
    copy = backup.copies.get()
    mark_damaged(copy.id, "one bad read")
    due(copy)
    during(monkeypatch, lambda: trash.move_to_trash(backup, by=backup.user))
    assert copy_due() == 0
    trash.undelete(backup, by=backup.user)
    make(copy)


def test_a_file_that_the_successor_has_taken_for_its_own_stays(
    stored: MakeBackup, nas: Storage, before: Before
) -> None:
    copy = planned(stored(), nas)
    before(os, "link", lambda: before(os, "unlink", lambda: make(copy)))
    assert copy_due() == 0
    assert_good(copy)


def test_an_object_that_the_successor_has_taken_for_its_own_stays(
    stored: MakeBackup, s3_storage: Storage, before: Before
) -> None:
    def no_answer() -> None:
        make(copy)
        raise StoreInterrupted("Told to stop.", transient=True)

    copy = planned(stored(), s3_storage)
    before(S3Writer, "_verify", no_answer)
    assert copy_due() == 0
    assert_good(copy)


def test_nobody_finishes_a_copy_that_is_being_taken_away(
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


def test_a_repair_that_was_deleted_late_is_made_again(
    stored: MakeBackup, nas: Storage, before: Before
) -> None:
    copy = planned(stored(), nas)
    make(copy)
    file_of(copy).write_bytes(b"x")
    mark_damaged(copy.id, "cut short")
    due(copy)
    before(LocalStore, "delete", lambda: make(copy))
    copy_due()
    assert "lease had expired" in failure(copy, attempts=0)
    make(copy)


def test_what_was_kept_after_all_and_deleted_late_is_not_called_good(
    stored: MakeBackup, before: Before
) -> None:
    copies = stored().copies.all()
    deletion.mark_copies(copies)
    before(deletion, "_delete_objects", lambda: copies.update(state="good", attempts=0))
    deletion.delete_due()
    assert "lease had expired" in failure(copies.get(), attempts=0)


def test_a_late_failure_does_not_call_good_what_another_deletes(stored: MakeBackup, before: Before) -> None:
    copies = stored().copies.all()
    deletion.mark_copies(copies)
    late = deletion._lease_next(copies)
    assert late is not None
    due(late)
    before(deletion, "_delete_objects", lambda: deletion._postpone(late, timezone.now(), error="timeout"))
    deletion.delete_due()
    assert not copies.exists()


@pytest.mark.parametrize("at", ["_put", "unlink"])
def test_a_copy_that_was_given_up_and_made_anew_under_the_same_key_stays(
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


def test_a_damaged_copy_that_its_store_will_not_delete_is_read_again(
    stored: MakeBackup, before: Before
) -> None:
    def refuse() -> None:
        raise StoreError("denied")

    copies = stored().copies.all()
    mark_damaged(copies.get().id, "other bytes")
    deletion.mark_copies(copies)
    before(LocalStore, "delete", refuse)
    deletion.delete_due()
    assert copies.get().verify_wanted
