"""Copies on an unseen host or in a storage that is declared lost do not count."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.utils import timezone
from django.utils.module_loading import import_string
from pytest_django.fixtures import Settings

from dashboard.health.database_rows import database_rows
from dashboard.health.detectors.lost import loss_problems
from dashboard.health.detectors.storages import storage_problems
from dashboard.health.doctor.run import check_problems
from dashboard.health.notifying import current_alerts
from dashboard.health.problems import Scope
from dashboard.monitoring.endpoints import instance_status
from dashboard.monitoring.metrics import render_metrics
from jobs.catalog import deletion, trash
from jobs.catalog.copier.task import copy_due
from jobs.catalog.copies import private_keys_for
from jobs.catalog.encryption import set_encryption
from jobs.catalog.expiry import trash_expired
from jobs.catalog.storages import default_storage
from jobs.catalog.sweep.task import sweep_due
from jobs.catalog.uploads.store import receive_upload
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    Database,
    LastingTrouble,
    RestoreJob,
    Storage,
    WorkerProcess,
)
from jobs.runtime.host_identity import home_name
from pgbr.crypto import age
from pgbr.storage.base import StoreError
from schedules import services
from schedules.copies import plan_missing_copies
from schedules.health import health_by_schedule, lagging_copies
from schedules.models import Schedule
from schedules.prune.task import prune_schedule
from schedules.retention import Policy
from schedules.spec import Plan, Target
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import Call, call
from tests.jobs.catalog.copier.conftest import MakeBackup, due, planned, read
from tests.jobs.catalog.helpers import logged_in, page

__all__ = ["call"]

pytestmark = pytest.mark.django_db(transaction=True)

ALPHA = "alpha 1f"


@pytest.fixture
def first(db: None, tmp_path: Path) -> Storage:
    """Return the built-in storage of another host. This host sees its files until `vanish` is called."""
    Storage.objects.filter(origin="built_in").delete()  # This host is new.
    folder = str(tmp_path / "alpha")
    row = Storage.objects.create(name="old", kind="folder", folder=folder, origin="built_in", home=ALPHA)
    row.home = ""  # Lets `stored` write to it.
    return row


def vanish(storage: Storage, hours: float) -> None:
    Path(storage.folder).rename(f"{storage.folder}.gone")
    Storage.objects.filter(pk=storage.pk).update(seen_at=Now() - timedelta(hours=hours))


def files(storage: Storage) -> set[Path]:
    return {path for path in Path(storage.folder).rglob("*.dump*") if path.is_file()}


def schedule_to(database: Database, *storages: Storage, **options: Any) -> Schedule:
    plan = Plan("nightly", "0 2 1 1 *", storages=[Target(each) for each in storages], **options)
    return services.create(database, plan, by=database.user)


def replicate() -> int:
    plan_missing_copies()
    return copy_due()


def alerts(settings: Settings) -> list[str]:
    return [problem.facts.title for problem in current_alerts() if problem.kind == "storage"]


def state(user: User) -> str:
    return database_rows(Scope(user))[0].state


def record_sightings() -> None:
    import_string("jobs.catalog.hosts.record_sightings")()


@pytest.mark.parametrize(("hours", "counts"), [(23, True), (25, False)])
def test_backups_stop_counting_when_their_host_is_unseen_for_a_day(
    stored: MakeBackup, first: Storage, database: Database, superuser: User, call: Call, settings: Settings,
    hours: int, counts: bool,
) -> None:  # fmt: skip
    schedule = schedule_to(database, first)
    stored(schedule_id=schedule.pk)
    vanish(first, hours)

    assert state(superuser) == ("good" if counts else "never")
    assert (health_by_schedule(Schedule.objects.all())[schedule.pk].last_success is not None) == counts
    metric = next(line for line in render_metrics().splitlines() if b"has_good_backup{" in line)
    assert metric.endswith(b"1.0" if counts else b"0.0")
    assert len(instance_status(superuser)["attention"]) == (0 if counts else 2)
    assert len(alerts(settings)) == (0 if counts else 2)
    assert ("unseen for a day" not in call("download_backup", "latest:shop").err) == counts
    findings = check_problems()
    assert any("storage declare-lost --host alpha" in finding.remedy for finding in findings) != counts


@pytest.mark.parametrize("sign", ["this host", "a worker of any release", "a moved disk", "an upgrade"])
def test_a_host_that_is_back_raises_no_alarm(
    stored: MakeBackup, first: Storage, user: User, settings: Settings, sign: str
) -> None:
    stored()
    vanish(first, hours=100)
    if sign == "this host":
        Storage.objects.filter(pk=first.pk).update(home=home_name())
        assert state(user) == "good"  # Even before a worker has started.
    elif sign == "a worker of any release":
        WorkerProcess.objects.create(name="w", host="alpha", pid=1, role="upkeep", facts={"home": ALPHA})
    elif sign == "a moved disk":
        Path(f"{first.folder}.gone").rename(first.folder)
    else:
        Storage.objects.filter(pk=first.pk).update(seen_at=None)
    record_sightings()
    assert (state(user), alerts(settings)) == ("good", [])
    assert Storage.objects.get(pk=first.pk).seen_at is not None


def test_an_expiring_backup_is_kept_if_its_successor_is_on_an_unseen_host(
    stored: MakeBackup, first: Storage, nas: Storage, superuser: User, call: Call, tmp_path: Path
) -> None:
    older = stored(b"older", expires_at=Now())
    planned(older, nas)
    assert copy_due() == 1
    stored(b"newer")
    vanish(first, hours=25)
    record_sightings()
    trash_expired()
    assert BackupJob.objects.get(pk=older.pk).trashed_at is None
    assert call("download_backup", str(older.pk), "--output", str(tmp_path / "out")).code == 0
    assert (tmp_path / "out").read_bytes() == b"older"


def test_latest_never_falls_back_from_an_unseen_host_until_it_is_declared_lost(
    stored: MakeBackup, first: Storage, nas: Storage, superuser: User, call: Call, tmp_path: Path
) -> None:
    older = stored(b"older")
    planned(older, nas)
    assert copy_due() == 1
    newer = stored(b"newer")
    vanish(first, hours=25)
    download = ["download_backup", "latest:shop", "--output", str(tmp_path / "out")]
    for command in (
        download,
        ["enqueue_restore", "latest:shop", "--into", "shop", "--yes"],
        ["pin_backup", "latest:shop"],
    ):
        refused = call(*command)
        assert refused.code != 0
        assert f"({newer.pk}) is only on a host unseen for a day" in refused.err
        assert f"give its ID: {older.pk}" in refused.err
    assert not RestoreJob.objects.exists()

    assert call("declare_lost", "--host", "alpha", "--yes").code == 0
    accepted = call(*download)
    assert (accepted.code, "Newer backups are only in storages" in accepted.err) == (0, True)
    assert (tmp_path / "out").read_bytes() == b"older"


def test_declaring_a_host_lost_uses_the_survivors_and_can_be_reversed(
    stored: MakeBackup, first: Storage, nas: Storage, other: Storage, database: Database, superuser: User,
    call: Call, settings: Settings, tmp_path: Path,
) -> None:  # fmt: skip
    schedule = schedule_to(database, first, nas)
    copied = stored(b"copied", schedule_id=schedule.pk)
    assert replicate() == 1
    alone = stored(b"alone", schedule_id=schedule.pk)
    plan_missing_copies()
    BackupCopy.objects.update(created_at=Now() - timedelta(hours=1))
    Storage.objects.filter(pk=first.pk).update(test_result={"put": "It is gone."})
    LastingTrouble.objects.create(
        subject=f"storage {first.pk}",
        said={"over": "healthy again"},
        began_at=Now(),
        steady_since=Now(),
        seen_at=Now(),
    )
    before = files(first)

    asked = call("declare_lost", "--host", "alpha")
    assert (asked.code, "shop: 1 backup has no surviving copy" in asked.err) == (2, True)
    assert len(alerts(settings)) == 2
    assert call("declare_lost", "--host", "alpha", "--yes").code == 0
    assert ActivityEvent.objects.get(action="declare lost").object_name == "old"
    assert "declared lost" in LastingTrouble.objects.get().said["over"]

    schedule.schedulestorage_set.create(storage=other, position=2)
    assert replicate() == 1
    assert read(copied.copies.get(storage=other)) == b"copied"
    assert (
        alerts(settings),
        [*storage_problems(Scope()), *loss_problems(Scope())],
        list(lagging_copies()),
    ) == ([], [], [])
    for command in (
        ["download_backup", str(alone.pk)],
        ["enqueue_restore", str(alone.pk), "--into", "shop", "--as", "x"],
    ):
        assert "no surviving copy" in call(*command).err
    assert call("download_backup", "latest:shop", "--output", str(tmp_path / "out")).code == 0
    assert (tmp_path / "out").read_bytes() == b"copied"
    sweep_due()
    assert (files(first), Storage.objects.get(pk=first.pk).swept_at) == (before, None)

    assert call("declare_lost", "old", "--undo").code == 0
    assert replicate() == 2
    assert read(alone.copies.get(storage=nas)) == b"alone"


def test_copies_to_a_lost_storage_stop_lagging_and_are_made_when_it_is_back(
    stored: MakeBackup, first: Storage, nas: Storage, database: Database, superuser: User, call: Call
) -> None:
    backup = stored(schedule_id=schedule_to(database, first, nas).pk)
    Path(nas.folder).write_text("not a directory")
    assert (replicate(), lagging_copies().count()) == (0, 1)
    assert call("declare_lost", "nas", "--yes").code == 0
    Path(nas.folder).unlink()
    due(*backup.copies.filter(storage=nas))
    assert (replicate(), lagging_copies().count(), Path(nas.folder).exists()) == (0, 0, False)
    assert call("declare_lost", "nas", "--undo").code == 0
    assert replicate() == 1


def test_retention_and_deletions_leave_a_lost_storage_alone_until_it_is_back(
    stored: MakeBackup, first: Storage, nas: Storage, database: Database, superuser: User, call: Call
) -> None:
    schedule = schedule_to(database, first, nas)
    backups = [stored(schedule_id=schedule.pk, slot=timezone.now()) for _ in range(3)]
    assert replicate() == 3
    before = files(first)
    call("declare_lost", "old", "--yes")
    Schedule.objects.update(keep_last=1)
    schedule.refresh_from_db()
    assert Policy.of(schedule).keep_last == 1
    assert not trash.delete_permanently(backups[0], by=superuser)
    prune_schedule(schedule)
    deletion.delete_due()
    assert (files(first), len(files(nas))) == (before, 3)
    assert BackupCopy.objects.filter(storage=first).count() == 3
    assert Schedule.objects.get().retention_error is None

    call("declare_lost", "old", "--undo")
    prune_schedule(schedule)
    assert len(files(first)) == 3  # One dump with its globals and manifest.


def test_a_schedules_backup_is_decrypted_with_the_stored_key_of_its_lost_storage(
    stored: MakeBackup, first: Storage, nas: Storage, database: Database, superuser: User, call: Call
) -> None:
    key = age.generate_key()
    backup = stored(schedule_id=schedule_to(database, first, nas).pk)
    Storage.objects.filter(origin="built_in").exclude(pk=first.pk).delete()  # The schedule has created it.
    set_encryption(first, [age.public_key(key)], [key], by=superuser)
    backup.copies.update(storage=nas, storage_key="shop/1.dump.age")
    backup.manifest = {"sealed": True}
    call("declare_lost", "old", "--yes")
    assert private_keys_for(backup) == [key]

    Schedule.objects.all().delete()
    assert "--delete-keys" in call("delete_storage", "old", "--yes").err
    assert call("encrypt_storage", "old", "--delete-keys", "--yes").code == 0
    assert call("delete_storage", "old", "--yes").code == 0
    assert default_storage().seal_to == age.public_key(key)


def test_a_lost_storage_can_be_deleted_and_its_files_are_kept_if_it_is_added_again(
    stored: MakeBackup, first: Storage, superuser: User, call: Call
) -> None:
    kept, deleted = stored(), stored()
    before = files(first)
    assert call("delete_storage", "old", "--yes").code == 2
    call("declare_lost", "old", "--yes")
    trash.delete_permanently(deleted, by=superuser)
    client = logged_in(superuser)
    assert page(first, "delete") in client.get(page(first, "change")).content.decode()
    assert client.post(page(first, "delete"), {"word": "old"}).status_code == 302
    assert (files(first), BackupCopy.objects.count()) == (before, 0)
    assert list(BackupJob.objects.all()) == [kept]  # A scan deletes the files of expired runs.


def test_a_lost_default_storage_refuses_uploads_and_imports_and_cannot_be_deleted(
    database: Database, superuser: User, call: Call
) -> None:
    name = default_storage().name
    assert "default storage" in call("declare_lost", name, "--yes").err
    with pytest.raises(StoreError, match="declared lost"):
        receive_upload(superuser, "a.sql", iter([b"SELECT 1;"]))
    assert "declared lost" in call("import_storage").err
    assert "It is the default storage" in call("delete_storage", name, "--yes").err


def test_declaring_a_host_lost_skips_a_rebuilt_host_with_the_same_name(
    first: Storage, superuser: User, call: Call
) -> None:
    Storage.objects.create(name="new", kind="folder", folder="/b", origin="built_in", home="alpha 2e")
    WorkerProcess.objects.create(name="w", host="alpha", pid=1, role="upkeep", facts={"home": "alpha 2e"})
    assert call("declare_lost", "--host", "alpha", "--yes").code == 0
    assert [row.name for row in Storage.objects.exclude(lost_at=None)] == ["old"]
    assert "pgbr is running" in call("declare_lost", "--host", "alpha", "--yes").err
    assert "Hosts with local storages" in call("declare_lost", "--host", "beta", "--yes").err
    assert call("declare_lost", "--host", "alpha", "--undo").code == 0


def test_declare_lost_page_requires_the_host_name_and_can_be_undone(
    stored: MakeBackup, first: Storage, superuser: User
) -> None:
    stored()
    client, url = logged_in(superuser), f"{page(first, 'lost')}?host=1"
    assert url in client.get(page(first, "change")).content.decode()
    assert "shop: 1 backup has no surviving copy" in client.get(url).content.decode()
    assert client.post(url, {"word": "old"}).status_code == 400
    assert "Use storage again" in client.post(url, {"word": "alpha"}, follow=True).content.decode()
    assert state(superuser) == "never"
    for path in (
        "/admin/",
        "/admin/jobs/storage/",
        f"/admin/jobs/backupjob/{BackupJob.objects.get().pk}/change/",
    ):
        assert client.get(path, follow=True).status_code == 200
    client.post(page(first, "undo_lost"))
    assert state(superuser) == "good"


def test_only_those_who_manage_a_storage_can_declare_it_lost(
    first: Storage, nas: Storage, user: User, other_user: User
) -> None:
    api, path, body = client_for(user), "/storages/nas/declare-lost", {"confirm": "nas"}
    assert client_for(user, "operator").post(path, body).status_code == 403
    assert client_for(other_user).post(path, body).status_code == 404
    assert api.post("/storages/old/declare-lost", {"confirm": "old"}).status_code == 403
    assert api.post("/storages/old/declare-lost", {"confirm": "old", "host": True}).status_code == 403
    logged_in(user).post(page(first, "lost"), {"word": "old"})
    assert refusal(api.post(path, {})) == (422, "confirmation_required", "confirm")
    assert not Storage.objects.exclude(lost_at=None).exists()
    assert api.post(path, body).json()["storages"] == ["nas"]
    assert api.get("/storages/nas").json()["lost_at"]
    assert api.post("/storages/nas/test").status_code == 409
    assert api.post("/storages/nas/undo-lost", {}).status_code == 200
    assert api.get("/storages/nas").json()["lost_at"] is None
