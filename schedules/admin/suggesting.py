"""Retention presets and the suggested name for a new schedule."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from jobs.discovery import free_name
from jobs.models import Database
from schedules.admin import keeping
from schedules.models import Schedule
from schedules.retention import Policy

USUAL = "year"
RULES: Mapping[str, Policy] = MappingProxyType(
    {
        USUAL: Policy(keep_daily=7, keep_weekly=4, keep_monthly=12),
        "month": Policy(keep_last=3, keep_daily=30),
        "week": Policy(keep_last=7),
        "all": Policy(),
    }
)
RULE_LABELS: Mapping[str, str] = MappingProxyType(
    {
        USUAL: "A year: 7 daily, 4 weekly, 12 monthly",
        "month": "A month: one a day",
        "week": "The last 7",
        "all": "Everything",
    }
)


def initial_rules(preset: str) -> dict[str, Any]:
    """Return the retention form's values for a preset. An unknown preset keeps everything."""
    return keeping.initial_of(RULES.get(preset, Policy()))


def suggested_name(database: Database) -> str:
    """Return a name such as "nightly shop", or "nightly shop-2" if the owner already uses that."""
    taken = set(Schedule.objects.filter(user_id=database.user_id).values_list("name", flat=True))
    return free_name(f"nightly {database.name}", taken)
