from __future__ import annotations

import os
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from django.contrib.auth.models import User

from jobs.catalog.copier.same_location import Location
from jobs.catalog.storages import store_for
from jobs.catalog.sweep import orphans
from jobs.catalog.sweep.task import sweep_storage
from jobs.models import BackupCopy, QueuedJob, Storage
from pgbr.storage.base import StoreError
from pgbr.storage.object_names import manifest_key
from tests import s3server
from tests.jobs.catalog.sweep.conftest import BackupFile, backup_of, copy_of, keys, put

pytestmark = pytest.mark.django_db


def reasons(storage: Storage) -> list[str]:
    return [each["words"] for each in sweep_storage(storage).strays.first]


def test_storage_scan_deletes_orphaned_files_of_this_installation(nas: Storage) -> None:
    known, stray = put(nas), put(nas)
    copy_of(known)
    backup_of(stray, "failed")
    swept = sweep_storage(nas)
    assert [each["key"] for each in swept.deleted.first] == [stray.key]
    assert (swept.known.count, swept.strays.count) == (3, 0)
    assert sorted(keys(nas)) == sorted([known.key, f"{known.key}.globals.sql", f"{known.key}.json"])


@pytest.mark.parametrize("directory", ["shop", "pitr/main-0123abcd/base"])
@pytest.mark.parametrize(("hours", "is_kept"), [(23, True), (25, False)])
def test_storage_scan_deletes_the_test_file_of_an_interrupted_copy_after_a_day(
    nas: Storage, monkeypatch: pytest.MonkeyPatch, directory: str, hours: int, is_kept: bool
) -> None:
    def unreachable(key: str) -> None:
        raise StoreError("The disk is not mounted.", transient=True)

    known, store = put(nas), store_for(nas)
    copy_of(known)
    key = f"{directory}/20260102T030405Z_0123abcd-0123.tar.zst"
    files = set(Path(nas.folder).rglob("*Z_*"))
    with monkeypatch.context() as patch:
        patch.setattr(store, "delete", unreachable)
        assert Location(nas, key).is_same_by_probe(store, key)
    (left,) = set(Path(nas.folder).rglob("*Z_*")) - files
    written = (datetime.now(UTC) - timedelta(hours=hours)).timestamp()
    os.utime(left, (written, written))
    swept = sweep_storage(nas)
    assert set(Path(nas.folder).rglob("*Z_*")) == (files | {left} if is_kept else files)
    assert (swept.known.count, swept.strays.count, swept.foreign.count) == (3, 0, 0)


@pytest.mark.parametrize(
    ("name", "size"),
    [("a.5f0c1a9e.pgbr-probe", 17), ("a.pgbr-probe", 16), ("a.5f0c1a9e.pgbr-probe.txt", 16)],
)
def test_storage_scan_keeps_a_file_that_only_resembles_a_test_file(
    nas: Storage, name: str, size: int
) -> None:
    copy_of(put(nas))
    kept, deleted = Path(nas.folder, "shop", name), Path(nas.folder, "shop", "b.5f0c1a9e.pgbr-probe")
    kept.parent.mkdir(exist_ok=True)
    kept.write_bytes(b"x" * size)
    deleted.write_bytes(b"x" * 16)
    for path in (kept, deleted):
        os.utime(path, (0, 0))
    sweep_storage(nas)
    assert kept.exists()
    assert not deleted.exists()


def test_files_known_to_another_storage_at_the_same_location_are_not_orphans(
    nas: Storage, other_user: User
) -> None:
    """A hand-over makes such an entry; neither account is told of the other's objects."""
    copy_of(put(nas))
    copy_of(put(nas, age=timedelta(0)))
    place = {"kind": nas.kind, "folder": nas.folder}
    swept = sweep_storage(Storage.objects.create(user=other_user, name="nas too", **place))
    assert (swept.known.count, swept.strays.count, swept.deleted.count) == (6, 0, 0)


def test_storage_scan_report_is_saved_on_the_storage(nas: Storage) -> None:
    stray = put(nas)
    sweep_storage(nas)
    nas.refresh_from_db()
    assert isinstance(nas.swept, dict)
    assert nas.swept["deleted"]["first"][0]["key"] == stray.key
    assert nas.swept["error"] is None
    assert nas.swept_at


def manifest_gone(stray: BackupFile) -> None:
    Path(stray.storage.folder, manifest_key(stray.key)).unlink()


def manifest_of_nonsense(stray: BackupFile) -> None:
    Path(stray.storage.folder, manifest_key(stray.key)).write_text("[" * 100_000)
    old = datetime.now(UTC).timestamp() - 200_000
    os.utime(Path(stray.storage.folder, manifest_key(stray.key)), (old, old))


def backup_has_nothing_else(stray: BackupFile) -> None:
    backup_of(stray)


def job_runs(stray: BackupFile) -> None:
    assert stray.storage.user
    QueuedJob.objects.create(id=stray.job_id, user=stray.storage.user, queue="backup")


@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        (manifest_gone, "no manifest"),
        (manifest_of_nonsense, "no manifest"),
        (backup_has_nothing_else, "only remaining copy"),
        (job_runs, "its job has not finished"),
    ],
)
def test_storage_scan_reports_but_keeps_orphans_that_may_still_be_needed(
    nas: Storage, spoil: Callable[[BackupFile], None], why: str
) -> None:
    stray = put(nas)
    spoil(stray)
    assert why in reasons(nas)[0]
    assert stray.is_there


@pytest.mark.parametrize(
    ("told", "why"),
    [
        ({"instance": "5f0d9a52-0000-4000-8000-000000000000"}, "another pgbr instance"),
        ({"instance": None}, "another pgbr instance"),
        ({"artifact": {"key": "shop/other.dump"}}, "describes a different file"),
        ({"artifact": None}, "describes a different file"),
        ({"job_id": "none"}, "no valid job ID"),
        ({"age": timedelta(hours=23)}, "less than a day old"),
        ({"known": False}, "job is unknown"),
    ],
)
def test_storage_scan_reports_but_keeps_recent_orphans_or_those_of_unknown_origin(
    nas: Storage, told: dict[str, object], why: str
) -> None:
    stray = put(nas, **told)  # type: ignore[arg-type]
    assert why in reasons(nas)[0]
    assert stray.is_there


def test_other_peoples_files_are_counted_and_left_alone(nas: Storage) -> None:
    Path(nas.folder, "holiday.jpg").write_bytes(b"a beach")
    Path(nas.folder, "holiday.jpg.json").write_bytes(b"{}")
    swept = sweep_storage(nas)
    assert (swept.foreign.count, swept.foreign.bytes, swept.strays.count) == (2, 9, 0)
    assert len(keys(nas)) == 2


def test_storage_scan_keeps_files_that_another_storage_has_under_another_path(
    nas: Storage, user: User
) -> None:
    twin = Storage.objects.create(user=user, name="twin", kind="folder", folder=f"{nas.folder}/../nas")
    artifact = put(nas)
    copy_of(artifact)
    (why,) = reasons(twin)
    assert "another storage has" in why
    assert artifact.is_there


def test_storage_scan_reports_an_orphan_whose_path_is_also_used_in_another_storage(
    nas: Storage, user: User, tmp_path: Path
) -> None:
    """Copies have the same name in every storage that has no prefix."""
    other = Storage.objects.create(user=user, name="other", kind="folder", folder=str(tmp_path / "other"))
    kept = put(nas)
    BackupCopy.objects.filter(id=copy_of(kept).id).update(storage=other)
    assert sweep_storage(nas).known.count == 0
    assert [each["key"] for each in sweep_storage(nas).strays.first] == [kept.key]


def test_storage_scan_keeps_the_files_of_a_storage_nested_in_its_directory(nas: Storage, user: User) -> None:
    inner = Path(nas.folder) / "inner"
    inner.mkdir()
    inside = Storage.objects.create(user=user, name="inside", kind="folder", folder=str(inner))
    artifact = put(inside)
    copy_of(artifact)
    assert reasons(nas) == ["its manifest describes a different file"]
    assert artifact.is_there


def test_storage_scan_ignores_files_outside_the_prefix(s3_storage: Storage) -> None:
    put(s3_storage)
    s3_storage.prefix = "mine"
    swept = sweep_storage(s3_storage)
    assert (swept.known.count, swept.strays.count, swept.foreign.count) == (0, 0, 0)


@pytest.fixture
def locking(s3_storage: Storage) -> Storage:
    bucket = f"{s3_storage.bucket}-locking"
    s3server.shared().client().create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    Storage.objects.filter(id=s3_storage.id).update(bucket=bucket)
    s3_storage.refresh_from_db()
    return s3_storage


def test_storage_scan_keeps_orphans_under_an_object_lock(
    locking: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(orphans, "MIN_ORPHAN_AGE", timedelta(0))
    held, free = put(locking), put(locking)
    until = datetime.now(UTC) + timedelta(days=1)
    s3server.shared().client().put_object_retention(
        Bucket=locking.bucket, Key=held.key, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": until}
    )
    swept = sweep_storage(locking)
    assert [(each["key"], each["words"]) for each in swept.strays.first] == [
        (held.key, "it is under an object lock")
    ]
    assert [each["key"] for each in swept.deleted.first] == [free.key]
    assert held.is_there
    assert not free.is_there
