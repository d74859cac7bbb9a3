"""Test data that fills every list, with names and errors long enough to break a layout."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from django.contrib.auth.models import User

from jobs.catalog.storages import default_storage, sync_from_settings
from jobs.catalog.sweep.report import SweepReport
from jobs.databases.registration import register
from jobs.guide.proposal import Situation
from jobs.models import (
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    Notification,
    NotificationTarget,
    PitrServer,
    RecoveryPoint,
    RestoreJob,
    Storage,
    WorkerProcess,
)
from jobs.pitr.transactions.summary import DroppedColumn, TableCounts, Transaction, TransactionId
from jobs.repair.engine.model.report import Conflict, RepairReport
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, State
from jobs.repair.previews.stored import put_samples
from jobs.repair.selections.selection import RepairSelection
from jobs.services import enqueue_backup
from pgbr.crypto import age
from pgbr.postgres.servers.free_port import free_port
from pgbr.storage.base import FOREVER
from schedules.models import PingKind, Schedule, SchedulePing, SkippedSlot
from schedules.retention import Policy
from schedules.services import create as create_schedule
from schedules.spec import Plan, Target
from tests.dashboard.pages.conftest import Belongings, stored_backup
from tests.jobs.pitr import stored
from tests.workers import database_url

NAME = "a_rather_long_name_of_a_database_in_production_" + "x" * 50
ERROR = "pg_dump: error: " + "something_without_any_space_in_it_" * 8
PASSWORD = "a-long-passphrase"


def fill(tmp_path: Path) -> Belongings:
    """Create the data, owned by the superuser root, and an admin named ada who owns nothing."""
    root = User.objects.create_superuser("root", password=PASSWORD)
    User.objects.create_user("ada", password=PASSWORD, is_staff=True)
    sync_from_settings()
    # Some pages connect to the database, so its address is a closed local port.
    host = f"a-host-with-a-long-name.internal.example.com:{free_port()}"
    url = f"postgresql://somebody:secret@{host}/production?hostaddr=127.0.0.1"
    database = register(root, NAME, url, by=root)
    storage = Storage.objects.create(user=root, name="away", kind="folder", folder=str(tmp_path / "away"))
    backup = stored_backup(database, storage)
    job = enqueue_backup(database, {"exclude_tables": ["public." + "y" * 60]}, by=root)
    result = {"put": None, "get": None, "list": ERROR, "delete": ERROR}
    Storage.objects.filter(pk=storage.pk).update(test_result=result, tested_at=backup.started_at)
    for status in ("running", "failed"):
        BackupJob.objects.create(
            user=root, database=database, database_name=NAME, status=status, error=ERROR, log=ERROR * 20,
            warnings=[ERROR], started_at=backup.started_at, progress={"share": 0.4, "table": NAME},
        )  # fmt: skip
        written: dict[str, Any] = {
            "user": root, "status": status, "error": ERROR, "log": ERROR, "warnings": [ERROR],
            "mode": "replace", "target_name": NAME, "kept_name": NAME,
            "progress": {"share": 0.4, "table": NAME}, "started_at": backup.started_at,
            "completed_at": backup.started_at,
        }  # fmt: skip
        RestoreJob.objects.create(database=database, database_name=NAME, backup=backup, **written)
        MigrationJob.objects.create(source_database_name=NAME, target_database_name=NAME, **written)
    add_schedules(root, database, storage, backup)
    add_trash_and_scan_findings(storage, backup)
    mark_encrypted(storage, backup)
    reachable = register(root, "reachable", database_url(), by=root)
    watched(database, reachable)
    add_repairs(reachable, backup)
    add_failed_notification(root, backup)
    add_pitr_server(database, tmp_path)
    WorkerProcess.objects.create(name="host:1:" + "f" * 60, host="host", pid=1, role="backup", concurrency=5)
    waiting = root.queuedjob_set.get(pk=job)
    return Belongings(root, None, database, storage, backup, waiting)  # type: ignore[arg-type]


def add_schedules(root: User, database: Database, storage: Storage, backup: BackupJob) -> None:
    """Create one schedule with an entry in each of its lists, and one healthy schedule."""
    rules = Policy(keep_last=3, keep_daily=7, keep_bytes=10**11)
    plan = Plan(
        name=f"nightly {NAME[:80]}", cron_expression="30 2 13 * fri", policy=rules,
        timezone="America/Argentina/ComodRivadavia",
        storages=[Target(storage), Target(default_storage(), Policy(keep_monthly=12))],
        ping_success_url="https://monitor.example.com/" + "p" * 80,
    )  # fmt: skip
    made = create_schedule(database, plan, by=root)
    create_schedule(
        database, replace(plan, name="hourly", cron_expression="0 * * * *", ping_success_url=""), by=root
    )
    BackupJob.objects.update(schedule_id=made.pk, late=True)
    BackupCopy.objects.create(
        backup=backup, storage=default_storage(), is_first=False, state="failed", storage_key="x",
        error=ERROR, next_attempt_at=backup.started_at, attempts=3,
    )  # fmt: skip
    SkippedSlot.objects.create(schedule=made, slot=backup.created_at, reason=ERROR, backup=backup)
    for kind in PingKind.values:
        SchedulePing.objects.create(schedule=made, backup_id=backup.pk, kind=kind, error=ERROR)
    Schedule.objects.filter(pk=made.pk).update(retention_error=ERROR, next_run_at=backup.started_at)


def add_trash_and_scan_findings(storage: Storage, backup: BackupJob) -> None:
    """Add trashed backups, an expired but locked copy, and every kind of sweep finding."""
    BackupJob.objects.filter(status="failed").update(trashed_at=backup.created_at)
    BackupCopy.objects.filter(backup=backup, storage=storage).update(
        delete_after=backup.created_at + timedelta(days=7), locked_until=FOREVER
    )
    swept = SweepReport(error=ERROR)
    for found in (swept.known, swept.foreign, swept.strays, swept.deleted, swept.lost, swept.back):
        found.add("shop/" + "k" * 90, 10**9, ERROR, backup=str(backup.pk))
    Storage.objects.filter(pk=storage.pk).update(swept=swept.as_json(), swept_at=backup.created_at)


def mark_encrypted(storage: Storage, backup: BackupJob) -> None:
    """Mark the storage and backup as encrypted to several recipients whose keys pgbr lacks."""
    keys = [age.public_key(age.generate_key()) for _ in range(3)]
    Storage.objects.filter(pk=storage.pk).update(seal_to="\n".join(keys))
    BackupJob.objects.filter(pk=backup.pk).update(manifest={"sealed": keys})


def add_failed_notification(root: User, backup: BackupJob) -> None:
    """Create a notification channel with a failed delivery."""
    target = NotificationTarget.objects.create(user=root, name=NAME, channel="webhook")
    message: dict[str, Any] = {
        "target": target,
        "thread": backup.pk,
        "kind": "failed",
        "at": backup.created_at,
    }
    facts = {"title": f"The backup of {NAME} failed"}
    Notification.objects.create(event=backup.pk, facts=facts, error=ERROR, attempts=3, **message)


def add_pitr_server(database: Database, tmp_path: Path) -> None:
    """Add a server with two recovery windows, an error, and recovery points inside and outside them."""
    server = stored.make_server(database.user, stored.folder_storage(tmp_path / "wal"), NAME)
    address = "a-host-with-a-long-name.internal.example.com:5432"
    PitrServer.objects.update(database=database, address=address, error=ERROR, error_since=stored.day(29))
    for first in (22, 26):
        stored.put_days(server, first, first + 2)
        stored.put_base(server, first + 0.5)
    for at, table in ((23.5, "orders"), (25.5, "items"), (27.5, "z" * 63)):
        point = stored.drop_table(at)
        point.server, point.database_name, point.table_name = server, "production", table
        point.save()
        tables = (
            TableCounts("public", table, deleted=1204, most=True),
            TableCounts("s", "items", updated=3310),
        )
        columns = (DroppedColumn("public", table, "z" * 63),) * (at == 27.5)
        found = TransactionId(1, stored.lsn(at - 0.2), 741), stored.day(at - 0.2), 5, "production"
        Transaction(*found, tables, columns).to_row(server).save()


def add_repairs(database: Database, backup: BackupJob) -> None:
    """Add a preview with conflicts and sample rows, and a repair that can be undone."""
    tables = [TableReport(f"{'s' * 63}.{letter * 63}", 10**9, 10**9, 10**9, 1, 1, [NAME]) for letter in "ab"]
    report = RepairReport(tables, [Conflict(tables[0].name, f"changed later in {NAME}", 1, [NAME])])
    columns, old = ["id", NAME, "note"], [ERROR, ERROR, None]
    samples = [
        Sample(tables[0].name, "update", columns, old, [ERROR, "", "later"], ["id"], [NAME], ERROR),
        Sample(tables[1].name, "insert", columns, old, None),
        Sample(tables[1].name, "delete", columns, None, old),
    ]
    for mode in ("repair", "preview"):
        row = RepairOrder(
            database, mode, NAME, OldState(name=NAME, start=State(backup)), selection=RepairSelection((NAME,))
        ).history_row()
        row.user, row.status, row.completed_at = database.user, "completed", backup.started_at
        row.kept_name = "pgbr_undo_0123456789ab" if mode == "repair" else None
        row.repair["result"] = report.as_dict()
        row.save()
        put_samples(row.pk, samples)


def watched(database: Database, reachable: Database) -> None:
    """Add auto-discovery results with an entry in every category that the database page shows."""
    seen = {
        "found": 4,
        "new": [NAME],
        "vanished": [[NAME, "z" * 63]],
        "left": ["z" * 63],
        "problems": [ERROR],
    }
    for row in (database, reachable):
        Database.objects.filter(pk=row.pk).update(watch=True, watched=seen, watched_at=row.created_at)


def urls_of(full: Belongings) -> dict[str, str]:
    jobs, failed = "/admin/jobs", BackupJob.objects.get(status="failed")
    running = BackupJob.objects.get(status="running")
    database, backup = f"{jobs}/database/{full.database.pk}", f"{jobs}/backupjob/{full.backup.pk}"
    schedule = f"/admin/schedules/schedule/{Schedule.objects.get(name__startswith='nightly').pk}"
    restore = f"{jobs}/restorejob/{RestoreJob.objects.get(status='failed').pk}"
    migration = f"{jobs}/migrationjob/{MigrationJob.objects.get(status='running').pk}"
    repair, preview = (RestoreJob.objects.get(mode=mode).pk for mode in ("repair", "preview"))
    pitr = f"/admin/pitr/{PitrServer.objects.get().pk}"
    guide = f"{jobs}/restore/{full.database.pk}/"
    return {
        "home": "/admin/",
        "databases": f"{jobs}/database/",
        "database": f"{database}/change/",
        **{f"database-{tab}": f"{database}/{tab}/" for tab in ("overview", "backups", "schedules")},
        "restore-guide": guide,
        "restore-clones": f"{guide}clones/",
        # The last parameter keeps the crawl from taking these for one kind of page.
        **{f"restore-guide-{what}": f"{guide}?what={what}&{what}" for what in Situation.values},
        "discover": f"{jobs}/database/{Database.objects.get(name='reachable').pk}/discover/",
        "database-add": f"{jobs}/database/add/",
        "database-delete": f"{database}/delete/",
        "backup-now": f"{database}/backup/",
        "backups": f"{jobs}/backupjob/",
        "backup": f"{backup}/change/",
        "backup-failed": f"{jobs}/backupjob/{failed.pk}/change/",
        "backup-running": f"{jobs}/backupjob/{running.pk}/change/",
        "backup-delete": f"{backup}/delete/",
        "backup-delete-for-good": f"{backup}/delete-for-good/",
        "trash": f"{jobs}/backupjob/?trash=yes",
        "database-wipe": f"{database}/wipe/",
        "backup-restore": f"{backup}/restore/",
        "backup-contents": f"{backup}/contents/",
        "jobs": f"{jobs}/all/",
        "start-restore": f"{jobs}/restore/",
        "settings": "/admin/settings/",
        "2fa": "/admin/account/2fa/",
        "restores": f"{jobs}/restorejob/",
        "restore": f"{restore}/change/",
        "restore-undo": f"{restore}/undo/",
        "restore-drop": f"{restore}/drop/",
        "history-new": f"{jobs}/row-history/?database={full.database.pk}",
        "repair-new": f"{jobs}/repair/?backup={full.backup.pk}",
        "repair-revert": f"{jobs}/repair/?server={PitrServer.objects.get().pk}&transaction=1-0-3",
        "repair-apply": f"{jobs}/repair/{preview}/apply/",
        # The parameters keep the crawl from taking these for a restore's pages.
        "repair-preview": f"{jobs}/restorejob/{preview}/change/?preview",
        "repair": f"{jobs}/restorejob/{repair}/change/?repair",
        "repair-undo": f"{jobs}/restorejob/{repair}/undo/?repair",
        "migrations": f"{jobs}/migrationjob/",
        "migration": f"{migration}/change/",
        "migrate": f"{jobs}/migrationjob/add/?source={full.database.pk}",
        "pitr-servers": "/admin/pitr/",
        "pitr-server": f"{pitr}/",
        "pitr-recover": f"{pitr}/recover/?before={RecoveryPoint.objects.latest('time').public_id}",
        "pitr-transactions": f"{pitr}/transactions/",
        "pitr-delete": f"{pitr}/delete/",
        "schedules": "/admin/schedules/schedule/",
        "schedule": f"{schedule}/change/",
        "schedule-edit": f"{schedule}/edit/",
        "schedule-delete": f"{schedule}/delete/",
        "schedule-add": f"/admin/schedules/schedule/add/?database={full.database.pk}",
        "storages": f"{jobs}/storage/",
        "storage": f"{jobs}/storage/{full.storage.pk}/change/",
        "storage-seal": f"{jobs}/storage/{full.storage.pk}/seal/",
        "storage-add": f"{jobs}/storage/add/",
        "queue": f"{jobs}/queuedjob/",
        "job": f"{jobs}/queuedjob/{full.waiting.pk}/change/",
        "workers": f"{jobs}/workerprocess/",
        "activity": f"{jobs}/activityevent/",
        "notifications": f"{jobs}/notificationtarget/",
        "notification-target": f"{jobs}/notificationtarget/{NotificationTarget.objects.get().pk}/change/",
        "notification-target-add": f"{jobs}/notificationtarget/add/",
        "users": "/admin/auth/user/",
        "user": f"/admin/auth/user/{full.user.pk}/change/",
        "user-add": "/admin/auth/user/add/",
        "user-delete": f"/admin/auth/user/{full.user.pk}/delete/",
        "password": "/admin/password_change/",
        "history": f"{database}/history/",
    }
