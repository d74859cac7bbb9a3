"""Reading, extending and showing object locks, on a real S3 server."""

import csv
import io
import threading
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import DatabaseError, connection
from django.urls import reverse
from django.utils import timezone

from dashboard.health.current import find_problems
from dashboard.health.problems import Scope
from dashboard.monitoring.metrics import render_metrics
from jobs.access.roles import Role, set_role
from jobs.access.secrets import encrypt
from jobs.catalog.storages import store_for
from jobs.metadata.connections import close_shared_connection
from jobs.models import BackupCopy, BackupJob, Storage, StoredVersion
from jobs.models.pitr import SecondCopy
from jobs.pitr.copies.second_copy import copy_due
from jobs.pitr.wal.wal_files import server_metadata
from pgbr.storage.s3.bucket import Bucket
from pgbr.storage.s3.errors import AccessDenied
from pgbr.storage.s3.locks import ObjectLocks
from schedules.locks.status import database_locks
from schedules.locks.task import check_due
from schedules.report import export
from schedules.report.build import build_report
from schedules.report.period import read_period
from tests import s3server
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import stored
from tests.schedules.locks.conftest import LockedBucket, back_up, check

pytestmark = pytest.mark.django_db


def locks(database):
    return database_locks([database], with_pitr=True)[database.pk]


def lock_alerts():
    return [one.as_alert() for one in find_problems(Scope()) if one.kind.key == "locks_not_extended"]


@pytest.fixture
def requests(monkeypatch):
    made, call = [], Bucket.call

    def counting(self, doing, key, operation):
        made.append(doing)
        return call(self, doing, key, operation)

    monkeypatch.setattr(Bucket, "call", counting)
    return made


@pytest.mark.parametrize("is_recorded", [True, False])
def test_only_the_version_that_pgbr_wrote_is_extended(bucket, database, is_recorded):
    keys = back_up(database, bucket.storage)
    versions = {key: bucket.overwrite(key) for key in keys}
    bucket.s3.delete_object(Bucket=bucket.name, Key=keys[0])
    if not is_recorded:
        StoredVersion.objects.all().delete()
    bucket.set_default(14)
    check(bucket.storage)
    for key, (own, other) in versions.items():
        assert (bucket.days(key, own), bucket.days(key, other)) == (14, 2)
        assert bucket.until(key, own) <= timezone.now() + timedelta(days=14)
    ends = [bucket.until(key, own) for key, (own, _) in versions.items()]
    assert (locks(database).dump.state, locks(database).dump.until) == ("compliance", min(ends))
    assert lock_alerts() == []


def test_the_intact_version_behind_a_copy_found_corrupt_stays_locked(bucket, database):
    key = back_up(database, bucket.storage)[0]
    own, _ = bucket.overwrite(key)
    BackupCopy.objects.update(state="failed")
    bucket.set_default(14)
    check(bucket.storage)
    assert (bucket.days(key, own), locks(database).dump.state) == (14, "unlocked")


def test_a_file_without_a_matching_version_is_reported_and_not_extended(bucket, database):
    key = back_up(database, bucket.storage)[0]
    BackupCopy.objects.update(sha256="0" * 64)
    StoredVersion.objects.all().delete()
    bucket.set_default(14)
    check(bucket.storage)
    assert (bucket.days(key), locks(database).dump.state) == (2, "unlocked")
    assert f"No version of {key}" in bucket.storage.lock_error


def test_expired_and_trashed_backups_are_not_extended_and_none_beyond_its_expiry(
    bucket, database, make_schedule
):
    now, storage, day = timezone.now(), bucket.storage, timedelta(days=1)
    schedule = make_schedule(keep_days=10)
    expected = [
        ({"trashed_at": now}, 2),
        ({"expires_at": now - day}, 2),
        ({"expires_at": now + 5 * day}, 5),
        ({"expires_at": now + 5 * day, "pinned": True}, 14),
        ({"schedule_id": schedule.id, "started_at": now - 11 * day}, 2),
        ({"schedule_id": schedule.id, "started_at": now - 4 * day}, 6),
        ({"schedule_id": schedule.id, "started_at": now - 3 * day}, 14),  # The newest is always kept.
    ]
    made = [(back_up(database, storage, **columns), days) for columns, days in expected]
    bucket.set_default(14)
    check(storage)
    assert [[bucket.days(key) for key in keys] for keys, _ in made] == [[days] * 3 for _, days in made]


def test_a_lock_is_neither_shortened_nor_weakened(bucket, database):
    dump, manifest, _ = back_up(database, bucket.storage)
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": timezone.now() + timedelta(days=30)}
    bucket.s3.put_object_retention(Bucket=bucket.name, Key=dump, Retention=longer)
    bucket.set_default(14, "GOVERNANCE")
    check(bucket.storage)
    assert (bucket.days(dump), bucket.days(manifest), bucket.storage.lock_error) == (30, 14, "")
    assert bucket.s3.head_object(Bucket=bucket.name, Key=manifest)["ObjectLockMode"] == "COMPLIANCE"


def test_without_the_setting_locks_are_only_read_and_only_once(bucket, database, requests):
    Storage.objects.update(extend_locks=False)
    key = back_up(database, bucket.storage)[0]
    StoredVersion.objects.all().delete()
    assert locks(database).dump.state == "unknown"
    bucket.set_default(14)
    check(bucket.storage)
    assert (bucket.days(key), locks(database).dump.until) == (2, bucket.until(key))
    back_up(database, bucket.storage)
    requests.clear()
    check(bucket.storage)
    assert requests == ["read the Object Lock configuration"]


def test_an_older_backup_decides_the_state_if_the_newest_is_not_locked(bucket, database):
    older, newest = back_up(database, bucket.storage), back_up(database, bucket.storage)
    check(bucket.storage)
    StoredVersion.objects.filter(key__in=newest).update(mode="", locked_until=None)
    found = locks(database).dump
    assert (found.state, found.until) == ("compliance", min(map(bucket.until, older)))
    StoredVersion.objects.filter(key__in=older).update(mode="", locked_until=None)
    assert locks(database).dump.state == "unlocked"
    StoredVersion.objects.filter(key__in=older).update(checked_at=None)
    assert locks(database).dump.state == "unknown"


def test_a_bucket_without_object_lock_is_asked_once_a_day(s3_storage, database, requests):
    store_for(s3_storage).prepare()
    back_up(database, s3_storage)
    requests.clear()
    check_due()
    check_due()
    s3_storage.refresh_from_db()
    assert (len(requests), locks(database).dump.state, lock_alerts()) == (1, "unlocked", [])
    assert s3_storage.locks_checked_at > timezone.now() + timedelta(hours=22)


def test_a_key_that_may_not_ask_gives_unknown_and_an_alert(bucket, database):
    back_up(database, bucket.storage)
    StoredVersion.objects.all().delete()
    who = s3server.PUT_ONLY
    Storage.objects.update(access_key_id=who.access_key, sealed_secret=encrypt(who.secret_key))
    check(bucket.storage)
    assert locks(database).dump.state == "unknown"
    assert "s3:GetBucketObjectLockConfiguration" in bucket.storage.lock_error


@pytest.mark.parametrize("is_silent", [True, False])
def test_a_failed_extension_is_reported_before_the_lock_ends(bucket, database, monkeypatch, is_silent):
    def extend(*_):
        if not is_silent:
            raise AccessDenied("Denied.")

    key = back_up(database, bucket.storage)[0]
    bucket.set_default(14)
    with monkeypatch.context() as patch:
        patch.setattr(ObjectLocks, "extend", extend)
        check(bucket.storage)
    assert len(lock_alerts()) == 1
    assert f"The first lock ends at {bucket.until(key):%Y-%m-%d %H:%M}" in bucket.storage.lock_error
    assert locks(database).dump.until == bucket.until(key)
    check(bucket.storage)
    assert (bucket.days(key), lock_alerts()) == (14, [])


def test_a_pass_that_runs_out_of_time_continues_at_once(bucket, database):
    key = back_up(database, bucket.storage)[0]
    bucket.set_default(14)
    check(bucket.storage, seconds=0)
    assert "fast enough" in bucket.storage.lock_error
    check_due()
    assert (bucket.days(key), lock_alerts()) == (14, [])


@pytest.mark.parametrize("is_recorded", [True, False])
def test_the_files_of_a_recovery_window_are_extended_in_both_storages(
    bucket, database, superuser, transactional_db, is_recorded
):
    other = Storage.objects.get(pk=bucket.storage.pk)
    other.pk, other.name, other.bucket = None, "second", f"{bucket.name}-2"
    other.save()
    second = LockedBucket(other)
    second.set_default(2)
    server = stored.make_server(superuser, bucket.storage)
    server.database, server.second_storage = database, other
    server.save()
    SecondCopy.objects.create(server=server, storage=other, folder=server.folder)
    for key, content in server_metadata(server).items():
        store_for(bucket.storage).put_bytes(key, content)
    base = stored.put_base(server, 28.5).backup.storage_key
    part = stored.put_wal(server, 28, 28.7, 28.7).storage_key
    wal = [file.storage_key for file in stored.put_days(server, 28, 29).values()]
    copy_due()
    if not is_recorded:
        StoredVersion.objects.all().delete()
    for each in (bucket, second):
        each.set_default(14)
        check(each.storage)
        assert each.storage.lock_error == ""
        needed = [f"{server.folder}server.json", *wal, *(f"{key}.json" for key in wal)]
        assert {each.days(key) for key in needed} == {14}
    assert (bucket.days(base), bucket.days(f"{base}.json"), bucket.days(part)) == (14, 14, 2)
    assert locks(database).pitr.state == "compliance"
    StoredVersion.objects.filter(key=f"{wal[1]}.json").update(locked_until=None)
    assert locks(database).pitr.state == "unlocked"


def test_the_records_of_deleted_files_are_removed(bucket, database):
    back_up(database, bucket.storage)
    BackupJob.objects.all().delete()
    kept = back_up(database, bucket.storage)
    StoredVersion.objects.update(recorded_at=timezone.now() - timedelta(hours=2))
    check(bucket.storage)
    assert set(StoredVersion.objects.values_list("key", flat=True)) == set(kept)


def test_a_failure_to_record_does_not_fail_the_write(bucket, monkeypatch):
    def fail(*_, **__):
        raise DatabaseError("read-only")

    monkeypatch.setattr(StoredVersion.objects, "bulk_create", fail)
    store_for(bucket.storage).put_bytes("a", b"x")
    assert bucket.days("a") == 2


def test_a_thread_records_a_multipart_upload_without_a_connection_of_its_own(bucket, transactional_db):
    store, opened = store_for(bucket.storage), []

    def write():
        store.put_bytes("large", bytes(20 * 2**20))
        opened.append(connection.connection)

    thread = threading.Thread(target=write)
    thread.start()
    thread.join()
    close_shared_connection()
    head = bucket.s3.head_object(Bucket=bucket.name, Key="large")
    assert "-" in head["ETag"]
    assert (opened, StoredVersion.objects.get().version_id) == ([None], head["VersionId"])


def test_the_page_the_report_and_the_metrics_show_the_lock(bucket, database, user):
    bucket.set_default(2, "GOVERNANCE")
    until = min(map(bucket.until, back_up(database, bucket.storage)))
    page = browser(user).get(reverse("admin:jobs_database_overview", args=[database.pk])).text
    assert "locked in governance mode until" in page
    assert "privileged key can bypass" in page
    (line,) = csv.DictReader(
        io.StringIO(export.databases_csv(build_report(read_period(None, None), by=user)))
    )
    assert (line["lock"], line["locked_until"]) == ("governance", until.isoformat())
    assert "privileged key can bypass" in line["notes"]
    assert 'source="dump",state="governance"} 1.0' in render_metrics().decode()
    output = io.StringIO()
    call_command("report", user=user.username, stdout=output)
    assert "governance until" in output.getvalue()


@pytest.mark.parametrize("role", [Role.ADMIN, Role.VIEWER])
def test_the_note_about_no_locked_copy_can_be_dismissed(database, user, tmp_path, role):
    back_up(database, stored.folder_storage(tmp_path))
    set_role(user, role)
    pages, url = browser(user), reverse("admin:jobs_database_overview", args=[database.pk])
    assert "No locked copy" in pages.get(url).text
    pages.post(reverse("admin:jobs_database_dismiss-lock-note", args=[database.pk]))
    assert "No locked copy" not in pages.get(url).text


def test_the_form_asks_for_a_confirmation_and_the_command_warns(s3_storage, user):
    data = {
        name: getattr(s3_storage, name) for name in ("name", "kind", "endpoint", "bucket", "access_key_id")
    }
    data |= {"force_path_style": "on", "extend_locks": "on"}
    pages, url = browser(user), reverse("admin:jobs_storage_change", args=[s3_storage.pk])
    assert "Confirm this to extend locks" in pages.post(url, data).text
    assert not Storage.objects.get(pk=s3_storage.pk).extend_locks
    pages.post(url, data | {"confirm_locks": "on"})
    assert Storage.objects.get(pk=s3_storage.pk).extend_locks
    for flag, is_on in (("--no-extend-locks", False), ("--extend-locks", True)):
        notices = io.StringIO()
        call_command("edit_storage", s3_storage.name, flag, "--no-check", user=user.username, stderr=notices)
        assert Storage.objects.get(pk=s3_storage.pk).extend_locks == is_on
        assert ("s3:PutObjectRetention" in notices.getvalue()) == is_on
        assert ("no longer extends" in notices.getvalue()) != is_on
