"""Backups that a plain DELETE has hidden in a bucket with Object Lock."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from botocore.exceptions import ClientError
from django.contrib.auth.models import User
from django.urls import reverse

from dashboard.health.doctor.leftovers import check_leftovers
from jobs.catalog.artifact import copy_backup_file
from jobs.catalog.deletion import _lock_newest_retained
from jobs.catalog.download import probe_storage
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.task import sweep_storage
from jobs.catalog.trash import delete_permanently
from jobs.models import BackupCopy, BackupJob, Storage
from pgbr.storage.base import ObjectHidden, ObjectMissing, StoreError
from pgbr.storage.s3 import client
from pgbr.storage.s3.store import S3Store
from tests import s3server
from tests.dashboard.pages.conftest import browser
from tests.jobs.catalog.conftest import CONTENT, FinishedBackup

pytestmark = pytest.mark.django_db


@pytest.fixture
def locking(s3_storage: Storage) -> Storage:
    s3_storage.bucket += "-locking"
    s3_storage.save()
    s3server.shared().client().create_bucket(Bucket=s3_storage.bucket, ObjectLockEnabledForBucket=True)
    return s3_storage


@pytest.fixture
def hidden(locking: Storage, finished_backup: FinishedBackup) -> BackupCopy:
    copy = finished_backup(locking).copies.get()
    s3 = s3server.shared().client()
    until = datetime.now(UTC) + timedelta(days=1)
    s3.put_object_retention(
        Bucket=locking.bucket,
        Key=copy.storage_key,
        Retention={"Mode": "COMPLIANCE", "RetainUntilDate": until},
    )
    s3.delete_object(Bucket=locking.bucket, Key=copy.storage_key)
    return copy


@pytest.fixture
def events(locking: Storage, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return the event hooks of a client that only this test uses."""
    monkeypatch.setattr(client, "_clients", {})
    store = store_for(locking, retry_seconds=5)
    assert isinstance(store, S3Store)
    return client.get_client(store._bucket._parameters).meta.events


def test_a_scan_reports_a_hidden_backup_until_its_marker_is_removed(
    locking: Storage, hidden: BackupCopy, user: User
) -> None:
    report = sweep_storage(locking)
    assert (report.hidden.count, report.lost.count) == (1, 0)
    assert "Delete markers hide 1 copy" in str(list(check_leftovers()))
    pages = browser(user)
    for name, row in (("storage", locking), ("backupjob", hidden.backup)):
        assert "behind a delete marker" in pages.get(reverse(f"admin:jobs_{name}_change", args=[row.pk])).text
    assert b"".join(copy_backup_file(hidden).store.read(hidden.storage_key, 2, 7)) == CONTENT[2:7]
    s3 = s3server.shared().client()
    (marker,) = s3.list_object_versions(Bucket=locking.bucket)["DeleteMarkers"]
    s3.delete_object(Bucket=locking.bucket, Key=marker["Key"], VersionId=marker["VersionId"])
    assert sweep_storage(locking).hidden.count == 0


def test_a_hidden_backup_is_not_forgotten_while_it_is_locked(hidden: BackupCopy, user: User) -> None:
    assert not delete_permanently(hidden.backup, by=user)
    hidden.refresh_from_db()
    assert (hidden.state, bool(hidden.locked_until), hidden.hidden) == ("good", True, True)


def test_a_deletion_that_fails_halfway_does_not_bring_the_backup_back(
    locking: Storage, finished_backup: FinishedBackup, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy, delete = finished_backup(locking).copies.get(), S3Store.delete

    def delete_only_the_dump(store: S3Store, key: str) -> None:
        if key != copy.storage_key:
            raise StoreError("The storage is busy.", transient=True)
        delete(store, key)

    monkeypatch.setattr(S3Store, "delete", delete_only_the_dump)
    delete_permanently(copy.backup, by=user)
    copy.refresh_from_db()
    assert (copy.state, copy.error) == ("deleting", "The storage is busy.")


@pytest.mark.parametrize("is_hidden", [True, False])
def test_retention_does_not_rely_on_a_hidden_backup(
    s3_storage: Storage, finished_backup: FinishedBackup, is_hidden: bool
) -> None:
    older, newer = finished_backup(s3_storage), finished_backup(s3_storage)
    newer.copies.update(hidden=is_hidden)
    assert bool(_lock_newest_retained(BackupJob.objects.all(), s3_storage.id, {older.id})) != is_hidden


def test_a_deletion_that_only_adds_a_marker_is_reported(
    locking: Storage, finished_backup: FinishedBackup, user: User, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level("INFO", "jobs.catalog.deletion"):
        assert delete_permanently(finished_backup(locking), by=user)
    assert not BackupJob.objects.exists()
    assert "keeps it behind a delete marker" in caplog.text
    assert not any(probe_storage(locking, by=user).values())
    page = browser(user).get(reverse("admin:jobs_storage_change", args=[locking.pk]))
    assert "This bucket keeps versions" in page.text


@pytest.mark.parametrize("action", ["ListBucketVersions", "GetObjectVersion"])
def test_scan_names_the_s3_permission_needed_to_read_behind_a_delete_marker(
    locking: Storage, hidden: BackupCopy, finished_backup: FinishedBackup, events: Any, action: str
) -> None:
    def deny(params: dict[str, Any], model: Any, **_: Any) -> None:
        lists, reads = model.name == "ListObjectVersions", "VersionId" in params
        if lists if action == "ListBucketVersions" else reads:
            response: Any = {"Error": {"Code": "AccessDenied"}, "ResponseMetadata": {"HTTPStatusCode": 403}}
            raise ClientError(response, model.name)

    def add_header(parsed: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
        """Amazon S3 sends this header with the 404 for a delete marker."""
        if "Error" in parsed and context["input_params"]["Key"] == hidden.storage_key:
            parsed["ResponseMetadata"]["HTTPHeaders"]["x-amz-delete-marker"] = "true"

    events.register("before-parameter-build.s3", deny)
    events.register("after-call.s3.HeadObject", add_header)
    visible = finished_backup(locking).copies.get()
    report = sweep_storage(locking)
    assert (report.error, report.lost.count) == (None, 1)
    assert "a delete marker hides the file" in report.lost.first[0]["words"]
    assert f"s3:{action}" in report.lost.first[0]["words"]
    store = copy_backup_file(visible).store
    assert b"".join(store.read(visible.storage_key)) == CONTENT
    assert store.locked_until(hidden.storage_key) is None
    with pytest.raises(ObjectMissing) as caught:
        store.stat("shop/none.dump")
    assert not isinstance(caught.value, ObjectHidden)
    if action == "ListBucketVersions":
        with pytest.raises(StoreError, match="s3:ListBucketVersions"):
            list(store.list_hidden())


def test_the_newest_hidden_version_of_each_key_is_found_across_pages(locking: Storage, events: Any) -> None:
    """A page ends between the versions of "a.json". SeaweedFS omits versions if one key overflows a page."""
    events.register(
        "before-parameter-build.s3.ListObjectVersions", lambda params, **_: params.update(MaxKeys=5)
    )
    store = store_for(locking, retry_seconds=5)
    for key in ("a", "a.json", "b"):
        for content in (b"old", b"newer"):
            store.put_bytes(key, content, overwrite=True)
    for key in ("a", "a", "b"):
        store.delete(key)
    assert [(info.key, info.size) for info in store.list_hidden()] == [("a", 5), ("b", 5)]
    assert b"".join(store.including_hidden().read("a")) == b"newer"
    for view, key in ((store, "a"), (store.including_hidden(), "a.js")):
        with pytest.raises(ObjectMissing):
            view.stat(key)
