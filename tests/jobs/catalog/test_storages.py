"""Rows that follow the settings, and what becomes of old ones."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest
from cryptography.fernet import Fernet
from django.contrib.auth.models import User
from django.db import connections
from pytest_django.fixtures import Settings

from jobs.access.secrets import decrypt, encrypt
from jobs.catalog.artifact import copy_backup_file
from jobs.catalog.download import probe_storage, require_good_copies
from jobs.catalog.storages import default_storage, store_for, sync_from_settings, usable_storages
from jobs.models import BackupJob, Storage
from tests import s3server
from tests.jobs.catalog.conftest import CONTENT, FinishedBackup
from tests.jobs.catalog.helpers import environment

pytestmark = pytest.mark.django_db


@pytest.fixture
def no_rows(db: None) -> None:
    """Not even those that migrating has made."""
    Storage.objects.all().delete()


def read(backup: BackupJob) -> bytes:
    copy = require_good_copies(backup)[0]
    return b"".join(copy_backup_file(copy).store.read(copy.storage_key))


def test_the_part_limit_of_the_environment_follows_the_setting(settings: Settings) -> None:
    settings.ENVIRONMENT_STORAGE = environment("one")
    for limit in (1000, None):
        settings.STORAGE_MAX_PARTS = limit
        assert default_storage().max_parts == limit


def test_old_backups_stay_readable_after_the_configured_bucket_changes(
    settings: Settings, finished_backup: FinishedBackup
) -> None:
    server = s3server.shared()
    settings.ENVIRONMENT_STORAGE = environment(server.new_bucket())
    first = default_storage()
    old = finished_backup()
    settings.ENVIRONMENT_STORAGE = environment(server.new_bucket())
    second = default_storage()
    new = finished_backup()
    assert second.id != first.id
    first.refresh_from_db()
    assert (first.origin, second.origin) == ("saved", "environment")
    assert first.name != second.name
    assert "before" in first.name
    assert read(old) == read(new) == CONTENT
    assert {backup.copies.get().storage_id for backup in (old, new)} == {first.id, second.id}
    settings.ENVIRONMENT_STORAGE = None
    assert default_storage().origin == "built_in"
    assert read(new) == CONTENT


def test_old_backups_stay_readable_after_the_backup_directory_changes(
    settings: Settings, finished_backup: FinishedBackup, tmp_path: Path
) -> None:
    old = finished_backup()
    settings.BACKUP_FOLDER = tmp_path / "elsewhere"
    assert default_storage().folder == str(tmp_path / "elsewhere")
    assert read(old) == CONTENT


def test_unchanged_storage_settings_create_no_duplicate_storage(no_rows: None, settings: Settings) -> None:
    settings.ENVIRONMENT_STORAGE = environment("one")
    ids = {default_storage().id for _ in range(3)}
    sync_from_settings()
    assert len(ids) == 1
    assert Storage.objects.count() == 2


def test_new_access_keys_and_prefix_in_settings_update_the_existing_storage(settings: Settings) -> None:
    settings.ENVIRONMENT_STORAGE = environment("one")
    first = default_storage()
    settings.ENVIRONMENT_STORAGE = environment(
        "one", secret_access_key="replaced-secret", prefix="p", access_key_id="k"
    )
    row = default_storage()
    assert (row.id, row.prefix, row.access_key_id) == (first.id, "p", "k")
    assert decrypt(row.sealed_secret, "it") == "replaced-secret"
    assert "replaced-secret" not in str(Storage.objects.values())


def test_undecryptable_secret_of_the_default_storage_is_replaced_from_settings(settings: Settings) -> None:
    settings.ENVIRONMENT_STORAGE = environment("one")
    first = default_storage()
    settings.ENCRYPTION_KEYS = [Fernet.generate_key().decode()]
    row = default_storage()
    assert row.id == first.id
    assert decrypt(row.sealed_secret, "it") == s3server.shared().secret_key


@pytest.mark.django_db(transaction=True)
def test_concurrent_syncs_of_changed_storage_settings_create_no_duplicates(settings: Settings) -> None:
    Storage.objects.all().delete()
    settings.ENVIRONMENT_STORAGE = environment("one")
    default_storage()
    settings.ENVIRONMENT_STORAGE = environment("two")
    errors: list[BaseException] = []
    start = threading.Barrier(6)

    def follow() -> None:
        try:
            start.wait(20)
            sync_from_settings()
        except BaseException as error:  # noqa: BLE001  shown by the assertion
            errors.append(error)
        finally:
            connections.close_all()

    threads = [threading.Thread(target=follow) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    assert sorted(Storage.objects.values_list("origin", "bucket")) == [
        ("built_in", ""), ("environment", "two"), ("saved", "one"),
    ]  # fmt: skip


def test_everyone_uses_the_instances_storages_and_their_own(
    no_rows: None, user: User, other_user: User
) -> None:
    own = Storage.objects.create(user=user, name="own", kind="folder", folder="/tmp/own")
    of_the_instance = default_storage()
    assert set(usable_storages(user)) == {of_the_instance, own}
    assert set(usable_storages(other_user)) == {of_the_instance}


def test_storage_test_reports_and_saves_each_s3_permission_separately(
    s3_storage: Storage, user: User
) -> None:
    who = s3server.NO_DELETE
    for access_key, secret, lacking in (
        (s3server.FULL.access_key, s3server.FULL.secret_key, set()),
        (who.access_key, who.secret_key, {"delete"}),
        (who.access_key, "wrong", {"put", "get", "list", "delete"}),
    ):
        Storage.objects.filter(id=s3_storage.id).update(
            access_key_id=access_key, sealed_secret=encrypt(secret)
        )
        s3_storage.refresh_from_db()
        result = probe_storage(s3_storage, by=user)
        assert {name for name, error in result.items() if error} == lacking
        s3_storage.refresh_from_db()
        assert (s3_storage.test_result, s3_storage.tested_at is not None) == (result, True)


def test_object_stores_display_name_contains_the_storage_name(user: User, tmp_path: Path) -> None:
    folder = Storage.objects.create(user=user, name="my nas", kind="folder", folder=str(tmp_path / "nas"))
    bucket = Storage.objects.create(
        user=user, name="my bucket", endpoint="http://127.0.0.1:9", bucket="b", access_key_id="k",
        sealed_secret=encrypt("s"),
    )  # fmt: skip
    assert "'my nas'" in store_for(folder).name
    assert "'my bucket'" in store_for(bucket).name


@pytest.mark.django_db
def test_the_default_storage_stays_encrypted_when_a_bucket_is_set_and_removed(settings: Settings) -> None:
    Storage.objects.filter(pk=default_storage().pk).update(seal_to="first")

    settings.ENVIRONMENT_STORAGE = environment("one")
    assert (default_storage().bucket, default_storage().seal_to) == ("one", "first")

    Storage.objects.update(seal_to="")
    Storage.objects.filter(pk=default_storage().pk).update(seal_to="second")
    settings.ENVIRONMENT_STORAGE = None
    assert (default_storage().is_local, default_storage().seal_to) == (True, "second")
