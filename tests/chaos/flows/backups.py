"""User actions: backups in every format and storage, cancelling, rerunning, trash and copies."""

from __future__ import annotations

from datetime import timedelta
from random import Random
from typing import Any

from django.db.models import F

from jobs.catalog import trash
from jobs.catalog.copier.task import retry_copy_now
from jobs.history.rerun import rerun_job
from jobs.models import BackupCopy, BackupJob, MigrationJob, QueuedJob, RestoreJob, Storage
from jobs.services import backup_at_once, cancel_job, enqueue_backup
from tests.chaos.flows.scene import Act, Scene, a_backup, any_of

# Dump options by client version: zstd and lz4 require PostgreSQL 16 or later.
OLDER: list[dict[str, Any]] = [
    {"compress": "none"}, {"compress": "gzip:6"}, {},
    {"format": "directory"}, {"format": "directory", "jobs": 2, "compress": "none"},
    {"format": "plain"}, {"format": "plain", "compress": "gzip:6"},
    {"format": "plain", "clean": True, "if_exists": True}, {"format": "tar"},
]  # fmt: skip
NEWER = [
    *OLDER, {"compress": "zstd:3"}, {"compress": "lz4"}, {"format": "plain", "compress": "zstd:3"},
    {"format": "directory", "compress": "zstd:5"}, {"format": "directory", "jobs": 2, "compress": "lz4"},
]  # fmt: skip


def acts(scene: Scene) -> dict[str, tuple[float, Act]]:
    def back_up(dice: Random) -> str:
        database = scene.database(dice)
        flags = dice.choice(NEWER if scene.server(database).major >= 16 else OLDER)
        mine = [one for one in scene.stage.storages if one.user_id in (None, database.user_id)]
        storage = dice.choice([*mine, None])
        tries = dice.choice([1, 1, 1, 2])
        job = enqueue_backup(database, flags, by=database.user, storage=storage, max_attempts=tries)
        scene.promise(job)
        return f"done: {job} of {database}, {flags}, to {storage or 'the default'}"

    def back_up_at_once(dice: Random) -> str:
        database = scene.database(dice)
        job, is_new = backup_at_once(database, by=database.user)
        scene.promise(job)
        return f"done: {job} of {database}{'' if is_new else ', which was there'}"

    def cancel(dice: Random) -> str:
        states = dice.choice([["pending"], ["active"], ["active", "pending"]])
        job = any_of(dice, QueuedJob.objects.filter(status__in=states))
        return f"done: {job.pk} is {cancel_job(job.pk, by=job.user)}"

    def rerun(dice: Random) -> str:
        model = dice.choice([BackupJob, RestoreJob, MigrationJob])
        row = any_of(dice, model._default_manager.filter(completed_at__isnull=False))
        job = scene.promise(rerun_job(row.pk, by=row.user, confirmed=True))
        return f"done: {job} again as {row.pk}"

    return {
        "back up": (14, back_up), "back up at once": (2, back_up_at_once), "cancel": (4, cancel),
        "re-run": (3, rerun),
    } | trash_and_copy_actions(scene)  # fmt: skip


def trash_and_copy_actions(scene: Scene) -> dict[str, tuple[float, Act]]:
    def put(dice: Random) -> str:
        row = a_backup(dice, trashed_at=None, pinned=False)
        scene.trash(row)  # Trash is kept for days, but `age_trash` can expire it during the run.
        trash.move_to_trash(row, by=row.user)
        return f"done: {row.pk}"

    def take_back(dice: Random) -> str:
        row = any_of(dice, BackupJob.objects.filter(trash.in_trash()))
        pinned = trash.undelete(row, by=row.user)
        scene.take_back(row)
        return f"done: {row.pk}{', pinned' if pinned else ''}"

    def for_good(dice: Random) -> str:
        row = any_of(dice, BackupJob.objects.filter(pinned=False, completed_at__isnull=False))
        scene.forget(row)
        gone = trash.delete_permanently(row, by=row.user)
        return f"done: {row.pk} {'is gone' if gone else 'goes'}"

    def pin(dice: Random) -> str:
        row = a_backup(dice, trashed_at=None, pinned=False)
        trash.set_pinned(row, True, by=row.user)
        return f"done: {row.pk}"

    def unpin(dice: Random) -> str:
        row = a_backup(dice, pinned=True)
        trash.set_pinned(row, False, by=row.user)
        return f"done: {row.pk}"

    def age_trash(dice: Random) -> str:
        days = timedelta(days=dice.choice([4, 8]))
        aged = BackupJob.objects.filter(trashed_at__isnull=False).update(trashed_at=F("trashed_at") - days)
        BackupCopy.objects.filter(delete_after__isnull=False).update(delete_after=F("delete_after") - days)
        return f"done: {aged} by {days.days} days"

    def copy_again(dice: Random) -> str:
        copy = any_of(dice, BackupCopy.objects.filter(state__in=["writing", "failed"], is_first=False))
        retry_copy_now(copy, by=copy.backup.user)
        return f"done: {copy.pk}"

    def sweep(_: Random) -> str:
        Storage.objects.update(swept_at=None)
        return "done"

    return {
        "trash": (3, put), "take back": (2, take_back), "delete for good": (2, for_good), "pin": (1, pin),
        "unpin": (1, unpin), "age the trash": (1, age_trash), "try a copy now": (1, copy_again),
        "sweep": (1, sweep),
    }  # fmt: skip
