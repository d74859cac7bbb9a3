"""An account that owns one object of every kind, and every request that acts on those objects."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from django.db import models
from django.db.models.functions import Now
from django.test import Client

from jobs.access.roles import Role
from jobs.access.secrets import encrypt
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    Database,
    MigrationJob,
    NotificationTarget,
    QueuedJob,
    RestoreJob,
    Storage,
    Upload,
)
from jobs.notifications.message import new_secret
from pgbr.storage.local.store import LocalStore
from schedules.models import Schedule
from tests.dashboard.pages.conftest import Belongings

KINDS: list[type[models.Model]] = [
    Database, BackupJob, BackupCopy, RestoreJob, MigrationJob, QueuedJob, Storage, Upload, Schedule,
    ActivityEvent, NotificationTarget,
]  # fmt: skip


@dataclass
class OwnedObjects:
    """The objects of the user `ada`, whose role the tests change."""

    ada: Belongings
    client: Client
    schedule: Schedule
    restore: RestoreJob
    migration: MigrationJob
    upload: Upload
    target: NotificationTarget

    def state(self) -> list[dict[str, Any]]:
        """Return all rows of the models in `KINDS`, for comparison before and after a request."""
        return [row for kind in KINDS for row in kind._default_manager.order_by("pk").values()]


def owned_objects(ada: Belongings) -> OwnedObjects:
    """Give the account one object of each kind that it does not have yet."""
    database = ada.database
    job: dict[str, Any] = {
        "user": ada.user, "mode": "replace", "target_name": "shop", "status": "completed",
        "kept_name": "shop_before", "started_at": Now(), "completed_at": Now(),
        "kept_until": Now() + timedelta(days=1),
    }  # fmt: skip
    restore = RestoreJob.objects.create(
        **job, database=database, database_name=database.name, backup=ada.backup
    )
    migration = MigrationJob.objects.create(
        **job, source_database=database, source_database_name="shop", target_database=database,
        target_database_name="shop",
    )  # fmt: skip
    upload = Upload.objects.create(
        user=ada.user, name="dump.sql", storage=ada.storage, storage_key="uploads/dump.sql", state="good",
        size=2,
    )  # fmt: skip
    LocalStore(ada.storage.folder).put_bytes("uploads/dump.sql", b"--")
    schedule = Schedule.objects.create(
        user=ada.user, database=database, name="nightly", cron_expression="0 3 * * *", enabled=True
    )
    target = NotificationTarget.objects.create(
        user=ada.user, name="ops", channel="webhook", sealed_address=encrypt("http://127.0.0.1:1/"),
        sealed_secret=encrypt(new_secret()),
    )  # fmt: skip
    return OwnedObjects(ada, ada.client, schedule, restore, migration, upload, target)


@dataclass(frozen=True)
class RoleRequest:
    """A request sent directly to a URL, and the lowest role that is allowed to send it."""

    path: str
    least: Role
    method: str = "post"
    data: dict[str, Any] = field(default_factory=dict)
    raw: bool = False  # send a raw upload body instead of a form

    def __str__(self) -> str:
        action = self.data.get("action")
        return f"{self.method} {self.path}" + (f" {action}" if action else "")

    def send(self, house: OwnedObjects, client: Client) -> Any:
        path = self.path.format(
            database=house.ada.database.pk, backup=house.ada.backup.pk, storage=house.ada.storage.pk,
            waiting=house.ada.waiting.pk, schedule=house.schedule.pk, restore=house.restore.pk,
            migration=house.migration.pk, upload=house.upload.pk, copy=house.ada.copy.pk,
            target=house.target.pk,
        )  # fmt: skip
        if self.raw:
            return client.post(path, b"SELECT 1;", content_type="application/octet-stream")
        return getattr(client, self.method)(path, self._filled(house))

    def _filled(self, house: OwnedObjects) -> dict[str, Any]:
        chosen = [
            house.ada.database.pk, house.ada.backup.pk, house.ada.storage.pk, house.ada.waiting.pk,
            house.schedule.pk, house.restore.pk, house.migration.pk, house.upload.pk,
            house.target.pk,
        ]  # fmt: skip
        data = dict(self.data)
        if "action" in data:
            data["_selected_action"] = [str(each) for each in chosen]
        if data.get("word") == "database":
            data["word"] = house.ada.database.name
        return data


DATABASE, BACKUP = "/admin/jobs/database/{database}", "/admin/jobs/backupjob/{backup}"
RESTORE, MIGRATION = "/admin/jobs/restorejob/{restore}", "/admin/jobs/migrationjob/{migration}"
UPLOAD, STORAGE = "/admin/jobs/upload/{upload}", "/admin/jobs/storage/{storage}"
SCHEDULE = "/admin/schedules/schedule/{schedule}"
TARGET = "/admin/jobs/notificationtarget/{target}"
REPAIRS = [
    "/admin/jobs/repair/?backup={backup}",
    "/admin/jobs/repair/{restore}/apply/",
    "/admin/jobs/repair/{restore}/rows/",
]
GUIDE = "/admin/jobs/restore/{database}/"
NEW_DATABASE_ACTIONS = [
    f"{job}/{step}/" for job in (RESTORE, MIGRATION) for step in ("drop_copy", "switch_over")
]
TYPED = {"word": "database"}
NEW_DATABASE = {"name": "new", "url": "postgresql://a:b@127.0.0.1:1/c"}

_OPERATORS = [
    f"{DATABASE}/backup/", f"{DATABASE}/back-up-at-once/", f"{DATABASE}/test/",
    "/admin/jobs/database/backup/?ids={database}", f"{BACKUP}/cancel/", f"{BACKUP}/rerun/", f"{BACKUP}/pin/",
    f"{BACKUP}/copy/", f"{BACKUP}/restore/", f"{RESTORE}/cancel/", f"{RESTORE}/rerun/", f"{RESTORE}/again/",
    f"{RESTORE}/undo/", f"{RESTORE}/redo/", f"{MIGRATION}/redo/",
    f"{MIGRATION}/cancel/", f"{MIGRATION}/rerun/", f"{MIGRATION}/again/",
    f"{MIGRATION}/undo/", "/admin/jobs/migrationjob/add/", f"{UPLOAD}/keep/", f"{UPLOAD}/restore/",
    f"{UPLOAD}/delete/", "/admin/jobs/upload/delete/?ids={upload}", f"{STORAGE}/test/", f"{SCHEDULE}/run/",
    "/admin/jobs/queuedjob/{waiting}/cancel/", f"{TARGET}/test/", *REPAIRS, GUIDE,
]  # fmt: skip
_ADMINS = [
    f"{GUIDE}clones/",
    f"{DATABASE}/change/", f"{DATABASE}/delete/", f"{DATABASE}/discover/", f"{DATABASE}/wipe/",
    f"{BACKUP}/delete/", f"{BACKUP}/delete-for-good/", f"{BACKUP}/take-back/",
    "/admin/jobs/backupjob/delete/?ids={backup}", "/admin/jobs/backupjob/delete-for-good/?ids={backup}",
    f"{RESTORE}/drop/", f"{RESTORE}/forget/", f"{MIGRATION}/drop/", f"{MIGRATION}/forget/",
    "/admin/jobs/storage/add/", f"{STORAGE}/change/", f"{STORAGE}/delete/", f"{STORAGE}/sweep/",
    "/admin/schedules/schedule/add/", f"{SCHEDULE}/edit/", f"{SCHEDULE}/enable/", f"{SCHEDULE}/clone/",
    f"{SCHEDULE}/delete/", "/admin/schedules/schedule/preview/", "/admin/jobs/activityevent/clear/",
    "/admin/jobs/restorejob/delete/?ids={restore}", "/admin/jobs/migrationjob/delete/?ids={migration}",
    "/admin/wipe/", "/admin/jobs/notificationtarget/add/", f"{TARGET}/change/", f"{TARGET}/delete/",
    "/admin/nightly-schedule/{database}/", *NEW_DATABASE_ACTIONS,
]  # fmt: skip
_OPERATORS_PAGES = [
    f"{DATABASE}/backup/", f"{DATABASE}/restore/", "/admin/jobs/database/backup/?ids={database}",
    f"{BACKUP}/restore/", f"{BACKUP}/contents/", "/admin/jobs/migrationjob/add/", "/admin/jobs/upload/add/",
    f"{UPLOAD}/restore/", f"{UPLOAD}/contents/", f"{RESTORE}/undo/", f"{RESTORE}/again/",
    "/api/backups/{backup}/download", *REPAIRS, GUIDE, "/admin/jobs/repair/{restore}/skipped/",
]  # fmt: skip
_ADMINS_PAGES = [
    "/admin/jobs/database/add/", f"{DATABASE}/delete/", f"{DATABASE}/discover/", f"{DATABASE}/wipe/",
    "/admin/jobs/storage/add/", f"{STORAGE}/delete/", "/admin/schedules/schedule/add/", f"{SCHEDULE}/edit/",
    f"{SCHEDULE}/delete/", f"{BACKUP}/delete/", f"{BACKUP}/delete-for-good/", f"{RESTORE}/drop/",
    f"{RESTORE}/forget/", "/admin/jobs/backupjob/delete/?ids={backup}", "/admin/wipe/",
    "/admin/jobs/activityevent/clear/", "/admin/jobs/notificationtarget/add/", f"{TARGET}/delete/",
    *NEW_DATABASE_ACTIONS,
]  # fmt: skip
_ACTIONS = {
    "/admin/jobs/database/": {Role.OPERATOR: ["back_up_now", "test_connections"]},
    "/admin/jobs/backupjob/": {
        Role.OPERATOR: ["cancel", "rerun", "pin", "unpin"],
        Role.ADMIN: ["take_back", "delete_with_artifact", "delete_for_good", "delete_selected"],
    },
    "/admin/jobs/restorejob/": {Role.OPERATOR: ["cancel", "rerun"], Role.ADMIN: ["delete_chosen"]},
    "/admin/jobs/migrationjob/": {Role.OPERATOR: ["cancel", "rerun"], Role.ADMIN: ["delete_chosen"]},
    "/admin/jobs/queuedjob/": {Role.OPERATOR: ["cancel"]},
    "/admin/jobs/upload/": {Role.OPERATOR: ["keep", "delete_uploads"]},
    "/admin/jobs/storage/": {Role.OPERATOR: ["test"]},
    "/admin/schedules/schedule/": {Role.OPERATOR: ["run_now"], Role.ADMIN: ["enable", "disable", "no_such"]},
}


def restricted_requests() -> Iterator[RoleRequest]:
    """Yield every request that requires the operator or admin role."""
    yield RoleRequest("/admin/jobs/database/add/", Role.ADMIN, data=NEW_DATABASE)
    yield from (RoleRequest(path, Role.OPERATOR, data=TYPED) for path in _OPERATORS)
    yield from (RoleRequest(path, Role.ADMIN, data=TYPED) for path in _ADMINS)
    yield from (RoleRequest(path, Role.OPERATOR, "get") for path in _OPERATORS_PAGES)
    yield from (RoleRequest(path, Role.ADMIN, "get") for path in _ADMINS_PAGES)
    yield RoleRequest("/api/uploads?name=dump.sql", Role.OPERATOR, raw=True)
    yield RoleRequest("/api/uploads/{upload}", Role.OPERATOR, "delete")
    for path, least in _ACTIONS.items():
        for role, names in least.items():
            yield from (RoleRequest(path, role, data={"action": name, "index": "0"}) for name in names)
