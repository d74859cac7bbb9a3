"""Data migrations update existing rows."""

from __future__ import annotations

from importlib import import_module

import pytest
from django.contrib.auth.models import User
from django.db import connection

from jobs.models import BackupCopy, BackupJob, RestoreJob, Storage
from jobs.models.activity import TimelineEvent
from jobs.queue.history import record_event

pytestmark = pytest.mark.slow


def test_upgrade_flags_imported_backups_and_queues_encrypted_ones_for_verification(user: User) -> None:
    storage = Storage.objects.create(user=user, name="nas", kind="folder", folder="/nas")
    adopted, sealed = (BackupJob.objects.create(user=user) for _ in range(2))
    record_event(adopted.id, TimelineEvent.ADOPTED)
    for backup, key in ((adopted, "a.dump"), (sealed, "b.dump.age")):
        BackupCopy.objects.create(backup=backup, storage=storage, storage_key=key, state="good")

    with connection.cursor() as cursor:
        for statement in import_module("jobs.migrations.0025_hearsay").Migration.operations[-1].sql:
            cursor.execute(statement)

    assert BackupJob.objects.get(hearsay=True) == adopted
    assert BackupCopy.objects.get(verify_wanted=True).backup == sealed


def test_upgrade_backfills_failed_statement_counts_from_old_restore_warnings(user: User) -> None:
    warnings = [
        ["1,204 statements failed. The first: x"],
        ["1 statement failed. The first: x"],
        ["3 roles"],
        [],
    ]
    rows = [RestoreJob.objects.create(user=user, warnings=each) for each in warnings]

    with connection.cursor() as cursor:
        for operation in import_module("jobs.migrations.0027_failed_statements").Migration.operations[-2:]:
            cursor.execute(operation.sql)

    assert [RestoreJob.objects.get(pk=row.pk).failed_statements for row in rows] == [1204, 1, 0, 0]
