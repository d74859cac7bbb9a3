"""User actions: restores in every mode, uploads, and undoing or dropping what was replaced."""

from __future__ import annotations

from random import Random
from typing import Any

from jobs.catalog.storages import store_for
from jobs.catalog.uploads import store as uploads_store
from jobs.models import BackupCopy, Database, MigrationJob, RestoreJob, Upload
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.target.undo_state import TargetJob
from jobs.undo.operations import delete_job, drop_previous, redo, undo
from tests.chaos.flows.scene import Act, Scene, a_backup, any_of, fresh_name, make_empty

FLAGS: dict[str, list[dict[str, Any]]] = {
    "new": [{}, {}, {"jobs": 2}, {"analyze": False}],
    "replace": [{}, {"jobs": 2}, {"keep_days": 0}, {"analyze": False, "keep_days": 1}],
    "empty": [{}, {}, {"jobs": 2}],
    "existing": [{"clean": True, "if_exists": True}],
}
LATE = 3
MODES = ["new", "replace", "replace", "empty", "existing"]


def acts(scene: Scene) -> dict[str, tuple[float, Act]]:
    def restore(dice: Random) -> str:
        backup = a_backup(dice, trashed_at=None, user=scene.stage.user)
        mode, target, name = _random_target(scene, dice, backup.database)
        flags = _flags(dice, mode, str(backup.flags.get("format", "custom")))
        order = RestoreOrder(target, mode, name, flags, backup=backup)
        job = scene.promise(enqueue_restore(order, by=target.user))
        return f"done: {job}, {backup.pk} into {name} ({mode}, {flags})"

    def restore_upload(dice: Random) -> str:
        upload = any_of(dice, Upload.objects.filter(state="good", user=scene.stage.user))
        mode, target, name = _random_target(scene, dice)
        flags = _flags(dice, mode, str((upload.facts or {}).get("format")))
        order = RestoreOrder(target, mode, name, flags, upload=upload)
        job = scene.promise(enqueue_restore(order, by=target.user))
        return f"done: {job}, {upload.name} into {name} ({mode})"

    def upload(dice: Random) -> str:
        """Upload an existing backup file, as a user might after downloading it."""
        backup = a_backup(dice, user=scene.stage.user)
        copy = any_of(dice, BackupCopy.objects.filter(backup=backup, state="good"))
        content = store_for(copy.storage, retry_seconds=2).read(copy.storage_key)
        name = copy.storage_key.rpartition("/")[2]
        row = uploads_store.receive_upload(backup.user, name, content, copy.size)
        return f"done: {row.pk} is {backup.pk}"

    def delete_upload(dice: Random) -> str:
        row = any_of(dice, Upload.objects.filter(state="good"))
        uploads_store.delete_upload(row, by=row.user)
        return f"done: {row.pk}"

    return {
        "restore": (10, restore), "restore an upload": (3, restore_upload), "upload": (2, upload),
        "delete an upload": (1, delete_upload),
    } | post_restore_actions(scene)  # fmt: skip


def post_restore_actions(scene: Scene) -> dict[str, tuple[float, Act]]:
    def undo_it(dice: Random) -> str:
        row = _row(dice, undone_at=None, kept_name__isnull=False)
        undo(row, by=row.user)
        return f"done: {row.pk}, {row.target_name} is as before"

    def redo_it(dice: Random) -> str:
        row = _row(dice, undone_at__isnull=False, kept_name__isnull=False)
        redo(row, by=row.user)
        return f"done: {row.pk}, {row.target_name} is as after"

    def drop_it(dice: Random) -> str:
        row = _row(dice, kept_name__isnull=False)
        name = row.kept_name
        drop_previous(row, by=row.user)
        return f"done: {row.pk}, {name}"

    def forget_it(dice: Random) -> str:
        row = _row(dice, kept_name=None, completed_at__isnull=False)
        scene.forget(row)
        scene.deleted_writes.append(row)
        told = f"done: {row.pk}"
        delete_job(row, by=row.user)
        return told

    def empty_it(dice: Random) -> str:
        """Recreate a target database directly on the server, bypassing pgbr."""
        target = scene.target(dice)
        make_empty(scene.server(target), scene.name_at(target))
        return f"done: {target}"

    return {
        "undo": (4, undo_it), "redo": (3, redo_it), "drop what was kept": (2, drop_it),
        "forget": (1, forget_it), "make a target empty": (1, empty_it),
    }  # fmt: skip


def _random_target(scene: Scene, dice: Random, source: Database | None = None) -> tuple[str, Database, str]:
    """Return a random restore mode, registered target database and target name."""
    mode, target = dice.choice(MODES), scene.new_enough(dice, scene.target(dice), source)
    name = scene.name_at(target)
    if mode == "empty" and dice.random() < 0.7:
        make_empty(scene.server(target), name)
    return mode, target, fresh_name(dice, name) if mode == "new" else name


def _flags(dice: Random, mode: str, format: str) -> dict[str, Any]:
    """Return random restore options that are valid for the mode and dump format.

    Only some formats can be restored in parallel. For plain SQL, whether objects are dropped first is decided
    at dump time.
    """
    if format == "plain" and mode == "existing":
        return {}
    fit = [one for one in FLAGS[mode] if "jobs" not in one or format in ("custom", "directory")]
    return dice.choice(fit)


def _row(dice: Random, **wanted: Any) -> TargetJob:
    """Return a recent restore or migration; the results of older ones are mostly replaced by now."""
    restores, migrations = RestoreJob.objects.filter(**wanted), MigrationJob.objects.filter(**wanted)
    if restores.exists() and (dice.random() < 0.6 or not migrations.exists()):
        return any_of(dice, restores, newest=LATE)
    return any_of(dice, migrations, newest=LATE)
