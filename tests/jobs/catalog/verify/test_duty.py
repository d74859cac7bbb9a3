"""Which copies the upkeep reads, in which order, and that no two workers read the same one."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.utils import timezone
from pytest_django.fixtures import Settings

from dashboard.health.notifying import current_alerts
from jobs.catalog import verify
from jobs.catalog.storages import default_storage
from jobs.catalog.verify import verify_due
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.notifications.problems import Alert
from pgbr.util import shutdown
from tests.jobs.catalog.verify.conftest import flip

pytestmark = pytest.mark.django_db(transaction=True)

Stored = Callable[..., BackupCopy]


@pytest.fixture
def stored(user: User) -> Stored:
    """A copy, of which only the row is there, that was verified so many days ago."""

    def make(days: int, storage: Storage | None = None, **columns: object) -> BackupCopy:
        key = uuid.uuid4().hex
        same = {"storage_key": key, "size": 1, "sha256": "0" * 64}
        trashed = {"trashed_at": columns.pop("trashed_at")} if "trashed_at" in columns else {}
        backup = BackupJob.objects.create(
            user=user, database_name="shop", status="completed", completed_at=Now(), **same, **trashed
        )
        verified = Now() - timedelta(days=days)
        row = {"state": "good", "completed_at": Now(), "verified_at": verified} | same | columns
        return BackupCopy.objects.create(backup=backup, storage=storage or default_storage(), **row)

    return make


def order() -> list[BackupCopy]:
    return list(verify.due_copies())


def test_verification_takes_requested_copies_first_then_the_longest_unverified(
    stored: Stored, settings: Settings
) -> None:
    thirty, _, forty = stored(31), stored(29), stored(40)
    stored(50, trashed_at=Now())
    stored(50, state="failed")
    stored(50, verify_after=Now() + timedelta(minutes=1))
    wanted = stored(1, verify_wanted=True)
    adopted = stored(0, verified_at=None, created_at=Now() - timedelta(days=35))
    stored(0, verified_at=None)
    assert order() == [wanted, adopted, forty, thirty]
    settings.VERIFY_DAYS = 0
    assert order() == [wanted]


def test_two_workers_lease_different_copies_for_verification(stored: Stored) -> None:
    stored(40), stored(50)
    taken = [verify._lease_next([]), verify._lease_next([]), verify._lease_next([])]
    assert taken[2] is None
    assert len({copy.id for copy in taken if copy is not None}) == 2


def test_copy_is_verified_by_another_worker_after_its_lease_expires(stored: Stored) -> None:
    copy = stored(40)
    assert verify._lease_next([]) == copy
    BackupCopy.objects.update(verify_after=Now())
    assert verify._lease_next([]) == copy


def test_verification_skips_local_storages_of_other_hosts(stored: Stored, user: User) -> None:
    elsewhere = Storage.objects.create(
        user=None, name="elsewhere", kind="folder", folder="/nowhere", home="other:/nowhere"
    )
    copy = stored(40, elsewhere)
    assert verify_due() == 0
    copy.refresh_from_db()
    assert (copy.verify_after, copy.verify_error) == (None, "")


def test_verification_task_checks_due_copies_and_reports_corrupt_ones(copy: BackupCopy) -> None:
    assert verify_due() == 0
    BackupCopy.objects.update(verified_at=Now() - timedelta(days=31))
    assert verify_due() == 1
    copy.refresh_from_db()
    assert copy.verified_at is not None
    assert copy.verified_at > timezone.now() - timedelta(minutes=5)
    assert _troubles() == []

    flip(copy)
    BackupCopy.objects.update(verify_wanted=True)
    assert verify_due() == 1
    (trouble,) = _troubles()
    assert trouble.owner == copy.backup.user_id
    assert trouble.facts.title == "A copy in local folder can no longer be restored"
    assert "checksum mismatch" in trouble.facts.detail


def test_worker_shutdown_releases_a_copy_that_is_being_verified(
    copy: BackupCopy, monkeypatch: pytest.MonkeyPatch
) -> None:
    BackupCopy.objects.update(verify_wanted=True)
    monkeypatch.setattr(verify.VerifyLease, "renew", lambda *_: shutdown.request())
    assert verify_due() == 0
    copy.refresh_from_db()
    assert (copy.verify_wanted, copy.verify_after, copy.state) == (True, None, "good")
    shutdown._requested.clear()


def _troubles() -> list[Alert]:
    return [alert for alert in current_alerts() if alert.subject.startswith("copies")]
