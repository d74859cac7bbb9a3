"""The past restores, migration and uploaded file of the demo data."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from jobs.catalog.storages import default_storage
from jobs.models import BackupJob, Database, HistoryRow, MigrationJob, RestoreJob, TimelineLine, Upload
from tests.e2e.story import texts
from tests.e2e.story.cast import GB, MB
from tests.e2e.story.clock import Clock
from tests.e2e.story.past import identity, steps


def tell(clock: Clock, databases: Mapping[str, Database], newest: Mapping[str, BackupJob]) -> None:
    _restore(databases["crm"], newest["crm"], "crm_check", clock.at(11, 15, 40), 48, error=texts.ROLE)
    _restore(
        databases["billing"], newest["billing"], "billing", clock.at(6, 23, 14), 131, mode="replace",
        kept_name="billing_before_restore", kept_oid=24601, kept_until=clock.now + timedelta(days=1),
    )  # fmt: skip
    _restore(databases["shop"], newest["shop"], "shop_tuesday", clock.at(3, 11, 5), 12)
    _migration(databases["wiki"], clock.at(20, 14, 1))
    _upload(databases["shop"], clock)


def _restore(
    database: Database, backup: BackupJob, target: str, at: datetime, seconds: int, **columns: Any
) -> None:
    moment = backup.started_at or at
    row = RestoreJob.objects.create(
        id=identity("restore", target), user=database.user, database=database, database_name=database.name,
        backup=backup, source_name=f"{database.name}, {moment:%Y-%m-%d %H:%M} UTC", target_name=target,
        mode=columns.pop("mode", "new"), status="failed" if columns.get("error") else "completed",
        created_at=at, started_at=at, completed_at=at + timedelta(seconds=seconds),
        log=texts.restore_log(), **columns,
    )  # fmt: skip
    lines(row, "worker-1:restore")


def _migration(database: Database, at: datetime) -> None:
    row = MigrationJob.objects.create(
        id=identity("migration"), user=database.user, source_database_name="wiki_old",
        target_database=database, target_database_name="wiki", target_name="wiki", mode="new",
        status="completed", size=301 * MB, created_at=at, started_at=at,
        completed_at=at + timedelta(seconds=74), log=texts.restore_log(),
    )  # fmt: skip
    lines(row, "worker-1:migration")


def lines(row: HistoryRow, worker: str) -> None:
    TimelineLine.objects.bulk_create(
        TimelineLine(job_id=row.pk, at=at, event=event, attempt=bool(by), worker=by)
        for event, at, by in steps(row, worker)
    )


def _upload(database: Database, clock: Clock) -> None:
    Upload.objects.create(
        id=identity("upload"), user=database.user, name="customer-2024.dump", storage=default_storage(),
        storage_key="uploads/customer-2024.upload", state="good", size=round(1.2 * GB), sha256="5e" * 32,
        facts={"format": "custom", "made_by": "pg_dump 15.19", "codec": "gzip", "server_version": "15.19",
               "server_major": 15},
        keep_until=clock.now + timedelta(hours=6), created_at=clock.ago(hours=18),
        completed_at=clock.ago(hours=18),
    )  # fmt: skip
