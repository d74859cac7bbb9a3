"""User actions: restore drills and integrity checks of backup copies."""

from __future__ import annotations

from random import Random

from jobs.catalog import verify as catalog_verify
from jobs.drill.enqueue import enqueue_drill
from tests.chaos.flows.scene import Act, Scene, a_backup

BUNDLED_MAJOR = 17  # The major version of the bundled server, which a worker need not download.


def acts(scene: Scene) -> dict[str, tuple[float, Act]]:
    def drill(dice: Random) -> str:
        backup = a_backup(dice, trashed_at=None, user=scene.stage.user)
        assert backup.database is not None
        throw_away = scene.server(backup.database).major == BUNDLED_MAJOR and dice.random() < 0.7
        at = None if throw_away else backup.database
        job = scene.promise(enqueue_drill(backup, by=backup.user, at=at))
        return f"done: {job}, {backup.pk} at {at or 'a throw-away server'}"

    def verify(dice: Random) -> str:
        backup = a_backup(dice, trashed_at=None)
        return f"done: {catalog_verify.request_verification(backup, by=backup.user)} copies of {backup.pk}"

    return {"drill": (4, drill), "verify": (2, verify)}
