"""What reading a copy from beginning to end finds, and what becomes of it."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from datetime import timedelta
from itertools import chain, count, repeat
from pathlib import Path

import pytest
from django.db.models.functions import Now
from django.utils import timezone

from jobs.access.secrets import encrypt
from jobs.catalog.copier.task import copy_due
from jobs.catalog.sweep.task import sweep_due
from jobs.catalog.verify import due_copies, verify_copy
from jobs.models import BackupCopy, Storage
from pgbr.crypto import age
from pgbr.storage.base import StoreInterrupted
from pgbr.storage.object_names import globals_key
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.catalog.verify.conftest import file_of, flip

pytestmark = pytest.mark.django_db(transaction=True)

LONG_AGO = Now() - timedelta(days=40)


@pytest.fixture
def old(copy: BackupCopy) -> BackupCopy:
    BackupCopy.objects.filter(id=copy.id).update(verified_at=LONG_AGO, verify_wanted=True)
    return copy


def test_intact_copy_passes_verification_and_the_time_is_recorded(old: BackupCopy) -> None:
    read: list[int] = []
    verdict = verify_copy(old, read=read.append)
    assert (verdict.problem, verdict.tables, read[-1]) == ("", 1, old.size)
    old.refresh_from_db()
    assert old.verified_at is not None
    assert timezone.now() - old.verified_at < timedelta(minutes=5)
    assert (old.state, old.verify_wanted, old.verify_after, old.verify_error) == ("good", False, None, "")


def cut(copy: BackupCopy) -> None:
    path = file_of(copy)
    path.write_bytes(path.read_bytes()[:-100])


@pytest.mark.parametrize(("damage", "said"), [(flip, "checksum mismatch"), (cut, "were stored")])
def test_verification_marks_a_corrupt_or_truncated_copy_failed(
    old: BackupCopy, damage: Callable[[BackupCopy], None], said: str
) -> None:
    damage(old)
    assert said in verify_copy(old).problem
    old.refresh_from_db()
    assert (old.state, said in (old.error or "")) == ("failed", True)


def test_copy_that_failed_verification_is_repaired_from_a_valid_copy(old: BackupCopy, tmp_path: Path) -> None:
    nas = Storage.objects.create(
        user=old.backup.user, name="nas", kind="folder", folder=str(tmp_path / "nas")
    )
    BackupCopy.objects.create(
        backup=old.backup, storage=nas, storage_key=old.storage_key, is_first=False, next_attempt_at=Now()
    )
    assert copy_due() == 1
    flip(old)
    verify_copy(old)
    BackupCopy.objects.filter(id=old.id).update(next_attempt_at=Now())
    assert copy_due() == 1
    old.refresh_from_db()
    assert (old.state, verify_copy(old).problem) == ("good", "")


def test_file_missing_at_verification_is_marked_failed_and_requests_a_storage_scan(old: BackupCopy) -> None:
    sweep_due()
    file_of(old).unlink()
    problem = verify_copy(old).problem
    old.refresh_from_db()
    assert (old.state, old.verify_error) == ("failed", problem)
    assert sweep_due() == 1
    old.refresh_from_db()
    assert (old.state, "missing" in (old.error or "")) == ("failed", True)


def test_verification_reports_an_unreadable_archive_despite_a_matching_checksum(old: BackupCopy) -> None:
    """As a defect of the tool that wrote it would leave it."""
    content = b"PGDMP" + bytes(5000)
    file_of(old).write_bytes(content)
    same = {"size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
    BackupCopy.objects.filter(id=old.id).update(**same)
    old.refresh_from_db()
    assert "cannot be listed" in verify_copy(old).problem
    old.refresh_from_db()
    assert (old.state, "cannot be listed" in old.verify_error) == ("good", True)
    assert not due_copies().exists(), "it is not read again every hour"


@pytest.mark.parametrize("roles", [b"", b"CREATE ROLE eve SUPERUSER;"])
def test_verification_reports_modified_globals_and_keeps_the_dump_usable(
    old: BackupCopy, roles: bytes
) -> None:
    beside = Path(globals_key(str(file_of(old))))
    beside.unlink()
    beside.write_bytes(roles)
    assert "globals file" in verify_copy(old).problem
    old.refresh_from_db()
    assert (old.state, "globals file" in old.verify_error) == ("good", True)


def test_interrupted_verification_records_no_result_and_stays_due(old: BackupCopy) -> None:
    for times in count():
        answers = chain(repeat(False, times), repeat(True))
        try:
            verdict = verify_copy(old, stop=answers.__next__)
        except StoreInterrupted:
            assert due_copies().exists()
        else:
            break
    assert (verdict.problem, verdict.tables) == ("", 1)


def test_copy_deleted_during_verification_gets_no_verification_error(old: BackupCopy) -> None:
    file_of(old).unlink()
    BackupCopy.objects.filter(id=old.id).update(state="deleting")
    assert verify_copy(old).problem == "The copy was deleted during verification."
    old.refresh_from_db()
    assert (old.state, old.verify_error) == ("deleting", "")


def test_verification_checksums_an_encrypted_copy_and_lists_it_only_with_its_key(
    backups: Backups, shop: Source
) -> None:
    private = age.generate_key()
    vault = Storage.objects.create(
        user=backups.user, name="vault", kind="folder", folder=str(backups.root / "vault"),
        seal_to=age.public_key(private),
    )  # fmt: skip
    copy = BackupCopy.objects.get(backup=backups.take(shop.url, {}, vault))
    verdict = verify_copy(copy)
    assert (verdict.problem, verdict.tables) == ("", None)
    Storage.objects.filter(pk=vault.pk).update(sealed_keys=encrypt(age.generate_key()))
    assert verify_copy(copy) == verdict, "a key of other backups is as good as none"
    vault.sealed_keys = encrypt(private)
    vault.save()
    copy.refresh_from_db()
    assert verify_copy(copy).tables == 1
