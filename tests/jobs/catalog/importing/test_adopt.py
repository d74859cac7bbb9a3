"""Orphaned backups in a storage are imported into the history and can be restored."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User

from jobs.access.roles import Role, set_role
from jobs.catalog.copies import good_copies
from jobs.catalog.importing.importer import import_backups
from jobs.catalog.storages import store_for
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.errors import Forbidden
from jobs.models import ActivityEvent, BackupCopy, BackupJob, Database, Storage
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.services import NotFound
from pgbr.crypto import age
from pgbr.postgres.client.errors import InvalidConninfo
from tests import s3server, servers
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.jobs.backup.conftest import Backups, Source
from tests.jobs.catalog.importing.conftest import Lose
from tests.jobs.restore.conftest import Restores, completed, number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

KEPT = (
    "id", "user_id", "database_name", "status", "flags", "manifest", "storage_key", "size", "sha256",
    "started_at", "completed_at",
)  # fmt: skip
COPIED = ("storage_id", "state", "is_first", "storage_key", "size", "sha256", "has_globals")


def rows() -> list[dict[str, Any]]:
    return list(BackupJob.objects.order_by("id").values(*KEPT))


def copies() -> list[dict[str, Any]]:
    return list(BackupCopy.objects.order_by("storage_key").values(*COPIED))


def change(storage: Storage, key: str, **told: Any) -> None:
    path = Path(storage.folder, f"{key}.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | told))


def test_import_from_a_bucket_rebuilds_the_backup_history_and_a_backup_restores(
    restores: Restores, shop: Source, s3_storage: Storage, seaweed_server: s3server.S3Server, disaster: Lose
) -> None:
    backups, user = restores.backups, restores.backups.user
    database = backups.register(shop.url, "shop")
    for flags in ({}, {"format": "plain"}, {"format": "directory", "jobs": 2}, {"schema_only": True}):
        completed_ = backups.of(database, flags, s3_storage)
        assert completed_.status == "completed", completed_.error
    before, lay = rows(), copies()
    disaster()
    adopted = import_backups(s3_storage, user, by=user)
    assert (len(adopted.backups), adopted.databases, adopted.rejected) == (4, ["shop"], [])
    for found, lost in zip(rows(), before, strict=True):
        ended, verdict = found.pop("completed_at"), lost.pop("completed_at")
        assert found == lost
        assert lost["started_at"] < ended <= verdict  # the manifest was written right before
    assert copies() == lay
    server = servers.get(17)
    newest = BackupJob.objects.filter(flags={}).get()
    at = restores.at(server, name := restores.target(server))
    row = completed(restores.take(at, newest, "new", f"{name} back"))
    restores.made.append((server, row.target_name))
    assert number(server, row.target_name, "SELECT count(*) FROM orders") == 50


def test_a_backup_behind_delete_markers_is_imported_on_request_and_restores(
    restores: Restores,
    shop: Source,
    s3_storage: Storage,
    seaweed_server: s3server.S3Server,
    disaster: Lose,
    call: Call,
) -> None:
    s3_storage.bucket += "-locking"
    s3_storage.save()
    seaweed_server.client().create_bucket(Bucket=s3_storage.bucket, ObjectLockEnabledForBucket=True)
    restores.backups.take(shop.url, {}, s3_storage, name="shop")
    for key in seaweed_server.keys(s3_storage.bucket):
        seaweed_server.client().delete_object(Bucket=s3_storage.bucket, Key=key)
    disaster()
    user = ("--user", restores.backups.user.get_username())
    said = call("import_storage", "bucket", *user)
    assert "Imported 0 backups" in said.out
    assert "--include-deleted" in said.err
    said = call("import_storage", "bucket", "--include-deleted", *user)
    assert "Imported 1 backup" in said.out
    assert "Delete markers hide 1 backup file" in said.err
    BackupCopy.objects.update(hidden=False)  # Verification notices the marker by itself.
    said = call("verify", "--all", *user)
    assert (said.code, "hidden behind a delete marker" in said.out) == (0, True)
    server = servers.get(17)
    at = restores.at(server, name := restores.target(server))
    row = completed(restores.take(at, BackupJob.objects.get(), "new", f"{name} back"))
    restores.made.append((server, row.target_name))
    assert number(server, row.target_name, "SELECT count(*) FROM orders") == 50


def test_imported_encrypted_backup_restores_with_its_private_key(
    restores: Restores, shop: Source, s3_storage: Storage, seaweed_server: s3server.S3Server, disaster: Lose
) -> None:
    backups, user, key = restores.backups, restores.backups.user, age.generate_key()
    Storage.objects.filter(pk=s3_storage.pk).update(seal_to=age.public_key(key))
    backups.take(shop.url, {}, s3_storage, name="shop")
    disaster()
    Storage.objects.filter(pk=s3_storage.pk).update(seal_to="")
    (one,) = import_backups(s3_storage, user, by=user).backups
    assert one.has_globals
    server = servers.get(17)
    order = RestoreOrder(restores.at(server, name := restores.name()), "new", name)
    order = replace(order, backup=BackupJob.objects.get(), keys=[key])
    completed(restores.finish(enqueue_restore(order, by=user)))
    assert number(server, name, "SELECT count(*) FROM orders") == 50


def test_importing_a_storage_again_adds_no_backups(
    backups: Backups, shop: Source, nas: Storage, disaster: Lose
) -> None:
    backups.take(shop.url, {}, nas, name="shop")
    assert import_backups(nas, backups.user, by=backups.user).known == 1  # nothing was lost yet
    disaster()
    import_backups(nas, backups.user, by=backups.user)
    again = import_backups(nas, backups.user, by=backups.user)
    assert (again.known, again.backups, again.databases) == (1, [], [])
    assert ActivityEvent.objects.filter(action="adopt").count() == 3


def test_backup_imported_from_two_storages_becomes_one_backup_with_two_copies(
    backups: Backups, shop: Source, nas: Storage, folder: Storage, disaster: Lose, root: User
) -> None:
    row = backups.take(shop.url, {}, nas, name="shop")
    store_for(folder).prepare()
    for info in store_for(nas).list(""):
        content = b"".join(store_for(nas).read(info.key))
        store_for(folder).put_bytes(info.key, content)
    disaster()
    import_backups(nas, root, by=root)
    second = import_backups(folder, root, by=root)
    assert (len(second.backups), len(second.copies)) == (0, 1)
    # Both copies have the manifest's time, so their order is not defined.
    copies = good_copies(BackupJob.objects.get(id=row.id))
    assert sorted(copy.storage_id for copy in copies) == sorted([nas.pk, folder.pk])


def test_import_dry_run_reports_backups_and_changes_nothing(
    backups: Backups, shop: Source, nas: Storage, disaster: Lose
) -> None:
    backups.take(shop.url, {}, nas, name="shop")
    disaster()
    told = import_backups(nas, backups.user, by=backups.user, dry_run=True)
    assert (len(told.backups), told.databases) == (1, ["shop"])
    assert not BackupJob.objects.exists()
    assert not Database.objects.exists()


def test_imported_backups_are_attached_to_an_existing_database_of_the_same_name(
    backups: Backups, shop: Source, nas: Storage, disaster: Lose
) -> None:
    backups.take(shop.url, {}, nas, name="shop")
    disaster()
    database = backups.register(shop.url, "shop")
    assert import_backups(nas, backups.user, by=backups.user).databases == []
    assert BackupJob.objects.get().database_id == database.pk


@pytest.mark.parametrize(
    ("told", "words"),
    [
        ({"format_version": 3}, "format version 3"),
        ({"artifact": None}, "does not describe a backup file"),
        ({"artifact": {"key": "a/b", "size": 1, "sha256": "0" * 64}}, "a different file"),
        ({"job_id": "x"}, "no valid job ID"),
        ({"name": "\n"}, "no valid database name"),
        ({"flags": {"format": "custom", "file": "/etc/passwd"}}, "options"),
        ({"started_at": "yesterday"}, "no valid start or end time"),
        ({"ended_at": "2026-01-01T00:00:00"}, "without a time zone"),
    ],
)
def test_import_rejects_an_invalid_manifest_with_a_reason(
    backups: Backups, shop: Source, nas: Storage, disaster: Lose, told: dict[str, Any], words: str
) -> None:
    row = backups.take(shop.url, {}, nas, name="shop")
    disaster()
    change(nas, row.storage_key or "", **told)
    adopted = import_backups(nas, backups.user, by=backups.user)
    ((key, why),) = adopted.rejected
    assert key == row.storage_key
    assert words in why
    assert not BackupJob.objects.exists()


HARM = {"truncated": "bytes, but", "no manifest": "it has no manifest", "nonsense": "manifest is invalid"}


@pytest.mark.parametrize("harm", HARM)
def test_import_rejects_a_truncated_file_or_a_missing_or_unparsable_manifest(
    backups: Backups, shop: Source, nas: Storage, disaster: Lose, harm: str
) -> None:
    row = backups.take(shop.url, {}, nas, name="shop")
    disaster()
    artifact = Path(nas.folder, row.storage_key or "")
    if harm == "truncated":
        artifact.write_bytes(artifact.read_bytes()[:-1])
    elif harm == "no manifest":
        Path(f"{artifact}.json").unlink()
    else:
        Path(f"{artifact}.json").write_text("[" * 100_000)
    ((_, why),) = import_backups(nas, backups.user, by=backups.user).rejected
    assert HARM[harm] in why


def test_import_rejects_a_backup_that_belongs_to_another_user(
    backups: Backups, shop: Source, nas: Storage, other_user: User, disaster: Lose, root: User
) -> None:
    row = backups.take(shop.url, {}, nas, name="shop")
    disaster()
    import_backups(nas, root, by=root)
    BackupJob.objects.filter(id=row.id).update(user=other_user)
    BackupCopy.objects.all().delete()
    ((_, why),) = import_backups(nas, root, by=root).rejected
    assert "another user" in why


def test_ordinary_user_cannot_import_from_an_instance_storage(
    backups: Backups, folder: Storage, other_user: User
) -> None:
    set_role(backups.user, Role.ADMIN)
    with pytest.raises(NotFound):
        import_backups(folder, backups.user, by=backups.user)
    set_role(backups.user, Role.OPERATOR)
    with pytest.raises(Forbidden):
        import_backups(folder, backups.user, by=backups.user)


def test_user_cannot_import_backups_for_another_user(
    backups: Backups, nas: Storage, other_user: User
) -> None:
    with pytest.raises(Forbidden):
        import_backups(nas, other_user, by=backups.user)


def test_imported_database_cannot_be_backed_up_until_it_is_added_with_a_url(
    backups: Backups, shop: Source, nas: Storage, disaster: Lose
) -> None:
    row = backups.take(shop.url, {}, nas, name="shop")
    disaster()
    import_backups(nas, backups.user, by=backups.user)
    with pytest.raises(InvalidConninfo, match="has no URL"):
        conninfo_for(Database.objects.get())
    failed = backups.of(Database.objects.get(), {})
    assert failed.status == "failed"
    assert "has no URL" in (failed.error or "")
    database = register(backups.user, "shop", shop.url, by=backups.user)
    assert BackupJob.objects.get(id=row.id).database_id == database.pk
    assert backups.of(database, {}).status == "completed"
