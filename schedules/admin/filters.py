"""Filters for the schedule list, limited to the schedules that the user can see."""

# ruff: noqa: ARG002  Django fixes the signatures

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from schedules.health import ScheduleHealth, health_by_schedule
from schedules.models import Schedule


class DatabaseFilter(admin.SimpleListFilter):
    title = "database"
    parameter_name = "database"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        rows = model_admin.get_queryset(request).order_by("database__name")
        names = rows.values_list("database__name", flat=True).distinct()
        return [(name, name) for name in names[:200]]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> QuerySet[Schedule]:
        return queryset if self.value() is None else queryset.filter(database__name=self.value())


class HealthFilter(admin.SimpleListFilter):
    """A filter by health badge, which computes the health of all schedules in bulk."""

    title = "health"
    parameter_name = "health"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        return [(key, words) for key, (words, _) in HEALTH_FILTERS.items()]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Schedule]) -> QuerySet[Schedule]:
        if self.value() not in HEALTH_FILTERS:
            return queryset
        _, matches = HEALTH_FILTERS[str(self.value())]
        return queryset.filter(
            pk__in=[pk for pk, found in health_by_schedule(queryset).items() if matches(found)]
        )


HEALTH_FILTERS: dict[str, tuple[str, Callable[[ScheduleHealth], bool]]] = {
    "overdue": ("overdue", lambda found: found.overdue),
    "failing": ("last run failed", lambda found: found.failures > 0),
    "drill": ("last drill failed", lambda found: found.failed_drill is not None),
    "lagging": ("copies lagging", lambda found: found.copies_lagging > 0),
    "retention": ("retention failing", lambda found: bool(found.retention_error)),
    "broken": ("broken", lambda found: bool(found.broken)),
    "running": ("running", lambda found: found.running),
    "never": ("no backup yet", lambda found: found.last_success is None),
    "healthy": ("healthy", lambda found: found.is_healthy),
}
