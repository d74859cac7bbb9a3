"""Backups, copies, restores, retention, imports and WAL files in an Azure container."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User

from jobs.catalog.copier.task import copy_due
from jobs.catalog.encryption import set_encryption
from jobs.catalog.importing.importer import import_backups
from jobs.catalog.storages import store_for
from jobs.catalog.sweep.task import sweep_storage
from jobs.models import BackupCopy, BackupJob, Storage
from jobs.models.pitr import PitrServer, WalFile
from pgbr.crypto import age
from schedules import services
from schedules.copies import plan_missing_copies
from schedules.prune.task import prune_due
from schedules.retention import Policy
from schedules.spec import Plan, Target
from tests import servers
from tests.azurite.server import ACCOUNT, KEY, Azurite
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.jobs.backup.conftest import Backups, MakeSource
from tests.jobs.backup.conftest import backups as backups
from tests.jobs.backup.conftest import make_source as make_source
from tests.jobs.backup.conftest import tool_folders as tool_folders
from tests.jobs.pitr import stored
from tests.jobs.pitr.importing import fill, lose_metadata, run_import
from tests.jobs.restore.conftest import Restores, completed, number
from tests.jobs.restore.conftest import restores as restores

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# About 6 MB that do not compress, so that a backup has several blocks.
NOTES = "CREATE TABLE notes AS SELECT sha512(n::text::bytea) FROM generate_series(1, 80000) n"


def keys(storage: Storage) -> set[str]:
    return {info.key for info in store_for(storage).list()}


def test_encrypted_backups_in_azure_are_copied_pruned_imported_and_restored(
    azurite: Azurite, backups: Backups, restores: Restores, make_source: MakeSource, settings
) -> None:
    settings.TRASH_DAYS = 0  # Otherwise the backup that the second run displaces waits in the trash.
    user, key = backups.user, age.generate_key()
    first, second = (
        Storage.objects.create(user=user, name=name, prefix=name, **azurite.columns()) for name in "ab"
    )
    set_encryption(first, [age.public_key(key)], [key], by=user)
    set_encryption(second, [age.public_key(key)], [key], by=user)
    targets = [Target(first), Target(second)]
    plan = Plan("nightly", "0 3 * * *", storages=targets, policy=Policy(keep_last=1))
    schedule = services.create(backups.register(make_source(17, NOTES).url), plan, by=user)
    for _ in range(2):
        backup = backups.finish(services.run_now(schedule, by=user))
        backups.assert_whole(backup)
        assert age.is_encrypted(backups.artifact(backup))
        plan_missing_copies()
        copy_due()
    assert list(BackupCopy.objects.values_list("state", flat=True)) == ["good"] * 4

    prune_due()
    for storage in (first, second):
        assert {str(backup.id)[:8] in key for key in keys(storage)} == {True}
        sweep_storage(storage)
    assert list(BackupCopy.objects.values_list("state", flat=True)) == ["good"] * 2

    BackupJob.objects.all().delete()
    import_backups(second, user, by=user)
    server, name = servers.get(17), restores.name()
    completed(restores.take(restores.at(server, name), BackupJob.objects.get(), "new", name))
    assert number(server, name, "SELECT count(*) FROM notes") == 80000


def test_wal_files_in_azure_are_imported_again_after_the_catalog_is_lost(
    azurite: Azurite, superuser: User, call: Call
) -> None:
    pasted = f"AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint={azurite.endpoint};\r\n"
    said = call("add_storage", "vault", "--container", "created", "--azure-secret-file", "-", stdin=pasted)
    assert said.code == 0, said.err
    storage = Storage.objects.get(name="vault")
    old = fill(superuser, storage)
    before, windows = keys(storage), stored.spans(old)
    lose_metadata()
    run_import(old)
    sweep_storage(storage)
    assert WalFile.objects.count() == 5
    assert stored.spans(PitrServer.objects.get()) == windows
    assert keys(storage) == before
