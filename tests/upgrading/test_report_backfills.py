"""The backfills of the migration `schedules.0012_permanent_skips`, on rows that existed before it."""

from __future__ import annotations

from datetime import UTC, datetime
from uuid import uuid4

import pytest
from django.db import connection
from django.db.migrations.loader import MigrationLoader

pytestmark = pytest.mark.django_db

MIGRATION = ("schedules", "0012_permanent_skips")


def day(number: int) -> datetime:
    return datetime(2024, 1, number, tzinfo=UTC)


def test_migration_fills_in_the_owners_of_skips_and_the_restore_time_of_the_last_conclusive_drill() -> None:
    loader = MigrationLoader(connection, replace_migrations=False)
    migration, state = loader.get_migration(*MIGRATION), loader.project_state(MIGRATION, at_end=False)
    users, databases = (state.apps.get_model(name).objects for name in ("auth.User", "jobs.Database"))
    backups, restores = (state.apps.get_model("jobs", name).objects for name in ("BackupJob", "RestoreJob"))
    schedules, skips = (
        state.apps.get_model("schedules", name).objects for name in ("Schedule", "SkippedSlot")
    )
    with connection.schema_editor() as editor:  # The test's transaction rolls this back.
        migration.unapply(state, editor)
    owners, times = set(), {}
    for name, seconds in (("shop", 4.5), ("crm", 9.0)):
        user = users.create(username=f"owner of {name}")
        database = databases.create(user=user, name=name)
        schedule = schedules.create(user=user, database=database, name=name, cron_expression="0 3 * * *")
        skips.create(schedule=schedule, slot=day(1), reason="missed")
        owners.add((schedule.pk, user.pk, database.pk, name))
        job = {"user": user, "status": "completed", "created_at": day(1)}
        file = {"storage_key": f"{name}/1.dump", "size": 1, "sha256": "ab"}
        backup = backups.create(id=uuid4(), restore_seconds=seconds, completed_at=day(1), **file, **job)
        for ended, mode, proof, expected in (
            (2, "drill", "proven", None),
            (3, "drill", "proven", seconds),
            (4, "drill", None, None),
            (5, "replace", None, None),
        ):
            row = restores.create(
                id=uuid4(), backup=backup, mode=mode, proof=proof, completed_at=day(ended), **job
            )
            times[row.pk] = expected
    assert set(skips.values_list("user", "database", "database_name")) == {(None, None, "")}
    connection.check_constraints()  # ALTER TABLE refuses a table with pending checks.

    with connection.schema_editor() as editor:
        migration.apply(state, editor)

    assert set(skips.values_list("schedule", "user", "database", "database_name")) == owners
    assert dict(restores.values_list("pk", "restore_seconds")) == times
