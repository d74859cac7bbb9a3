"""User actions: migrations in every mode, between registered databases and connection URLs."""

from __future__ import annotations

from random import Random
from typing import Any

from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import Database
from tests.chaos.flows.scene import Act, Scene, fresh_name, make_empty

RESTORE_FLAGS: dict[str, dict[str, Any]] = {"existing": {"clean": True, "if_exists": True}}


def acts(scene: Scene) -> dict[str, tuple[float, Act]]:
    def migrate(dice: Random) -> str:
        database, target = dice.choice(scene.stage.databases), scene.target(dice)
        target = scene.new_enough(dice, target, database)
        mode, staged = dice.choice(["new", "replace", "replace", "empty", "existing"]), dice.random() < 0.3
        name = scene.name_at(target)
        if mode == "empty" and dice.random() < 0.7:
            make_empty(scene.server(target), name)
        if mode == "new":
            name = fresh_name(dice, name)
        # These databases are too small to be migrated in parallel by default.
        flags = RESTORE_FLAGS.get(mode, {"jobs": 2} if dice.random() < 0.6 else {})
        order = MigrationOrder(
            _end(scene, dice, database), _end(scene, dice, target), mode, name,
            restore_flags=flags, staged=staged and mode in ("new", "replace"),
        )  # fmt: skip
        job = scene.promise(enqueue_migration(order, by=scene.stage.user))
        return f"done: {job}, {database} into {name} ({mode}{', staged' if staged else ''}, {flags})"

    return {"migrate": (7, migrate)}


def _end(scene: Scene, dice: Random, database: Database) -> Database | str:
    if dice.random() < 0.6:
        return database
    return scene.server(database).url(scene.name_at(database))
