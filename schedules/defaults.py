"""The defaults of a schedule that depend on its other settings."""

from __future__ import annotations

from dataclasses import replace

from jobs.models import Database
from pgbr.postgres.dump.scope import DATA_ONLY, scope_of
from pgbr.util.declared import UNSET
from schedules import encryption
from schedules.spec import SETTINGS, Plan


def with_defaults(plan: Plan, database: Database) -> Plan:
    """Return the plan with a value for each `UNSET` setting. A default applies only where it can work."""
    if plan.give_way is UNSET:
        plan = replace(plan, give_way=bool(plan.rerun_failed))
    if plan.drill_days is UNSET:
        storages = [target.storage for target in plan.storages]
        can_decrypt = encryption.can_decrypt(database, storages, plan.seal_to)
        can_pass = can_decrypt and scope_of(plan.flags).kind != DATA_ONLY  # Rows alone cannot be restored.
        days = SETTINGS["drill_days"].default if can_pass and not plan.drill_every else None
        plan = replace(plan, drill_days=days)  # type: ignore[arg-type]
    return plan
