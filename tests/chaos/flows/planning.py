"""User actions on schedules: create, edit, enable, disable, make due, run now and delete."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

from django.db import connection
from django.db.models.functions import Now

from jobs.models import Storage
from schedules import services
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.services import Plan, Target
from tests.chaos.flows.backups import OLDER
from tests.chaos.flows.scene import Act, Scene, any_of, fresh_name
from tests.schedules.conftest import RARELY

MOST = 6


def acts(scene: Scene) -> dict[str, tuple[float, Act]]:
    def make(dice: Random) -> str:
        if Schedule.objects.count() >= MOST:
            return "in vain: there are enough"
        return f"done: {new(scene, dice)}"

    def make_due(dice: Random) -> str:
        row, days = _any(dice), dice.choice([0, 0, 0, 0.1, 1, 20])
        with scene.lock, connection.cursor() as cursor:
            cursor.execute(
                "UPDATE backup_schedules SET next_run_at = now() - make_interval(secs => 86400 * %s)"
                " WHERE id = %s AND enabled AND next_run_at > now() RETURNING id, next_run_at",
                [days, row.id],
            )
            found = cursor.fetchall()
            scene.slots.update(found)
        return f"done: {row}" if found else f"in vain: {row} is due already, or off"

    def edit(dice: Random) -> str:
        """Edit a schedule, but not its times or time zone, so that a due run stays due."""
        row = _any(dice)
        plan = replace(
            services.plan_of(row), policy=policy(dice), storages=targets(dice, scene.stage.storages)
        )
        services.update(row, replace(plan, keep_failed=dice.choice([None, None, 3])), by=row.user)
        return f"done: {row}"

    def switch(dice: Random) -> str:
        """Enable or disable a schedule, unless it is due: that would drop the run, by design."""
        row = _any(dice)
        with scene.lock:
            if Schedule.objects.filter(id=row.id, next_run_at__lte=Now()).exists():
                return f"in vain: {row} is due"
            services.set_enabled(row, not row.enabled, by=row.user)
        return f"done: {row} is {'off' if row.enabled else 'on'}"

    def run(dice: Random) -> str:
        row = _any(dice)
        return f"done: {scene.promise(services.run_now(row, by=row.user))} of {row}"

    def prune(_: Random) -> str:
        Schedule.objects.update(pruned_at=None)
        return "done"

    def delete(dice: Random) -> str:
        row = _any(dice)
        if Schedule.objects.count() < 3:
            return "in vain: they are few"
        services.delete(row, by=row.user)
        return f"done: {row}"

    return {
        "make a schedule": (2, make), "make a schedule due": (10, make_due), "edit a schedule": (2, edit),
        "switch a schedule": (2, switch), "run a schedule now": (2, run), "apply retention": (1, prune),
        "delete a schedule": (0.5, delete),
    }  # fmt: skip


def new(scene: Scene, dice: Random) -> Schedule:
    database = dice.choice(scene.stage.databases)
    plan = Plan(
        fresh_name(dice, "schedule"), RARELY, flags=dice.choice(OLDER), policy=policy(dice),
        storages=targets(dice, scene.stage.storages), keep_failed=dice.choice([None, None, 3]),
        overlap=dice.choice(["allow", "allow", "skip"]),
    )  # fmt: skip
    return services.create(database, plan, by=scene.stage.user)


def policy(dice: Random) -> Policy:
    rules: dict[str, Any] = {
        "keep_last": dice.choice([1, 2, 5]), "keep_daily": dice.choice([1, 3]), "keep_days": 1,
        "keep_hourly": 2, "keep_bytes": dice.choice([1, 2_000_000, 10**8]),
    }  # fmt: skip
    chosen = dice.sample(list(rules), dice.choice([0, 0, 1, 2]))
    return Policy(**{name: rules[name] for name in chosen})


def targets(dice: Random, storages: Sequence[Storage]) -> tuple[Target, ...]:
    chosen = dice.sample(storages, dice.choice([1, 2, 2, 3]))
    return tuple(Target(each, policy(dice) if dice.random() < 0.3 else Policy()) for each in chosen)


def _any(dice: Random) -> Schedule:
    return any_of(dice, Schedule.objects.select_related("database", "user"))
