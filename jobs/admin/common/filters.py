"""List filters that offer only values that the user is allowed to see."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest

from jobs.admin.common.base import current_user
from jobs.admin.common.formats import EMPTY_VALUE
from jobs.kinds import MARKING_MODES
from jobs.models import Database
from jobs.pgtools.restore.options import MODES
from jobs.services import visible_to
from jobs.util.text import valid_uuids

MAX_NAME_CHOICES = 200  # The number of database names offered in the filter.
RECENT_ROWS = 1000


class DateFilter(admin.DateFieldListFilter):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.title = "date"


class ScheduleFilter(admin.SimpleListFilter):
    """A list filter that shows only the jobs of one schedule, for links from that schedule's page.

    It offers no other schedules as choices.
    """

    title = "schedule"
    parameter_name = "schedule"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        return [] if self.value() is None else [(str(self.value()), "Selected schedule")]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        if self.value() is None:
            return queryset
        return queryset.filter(schedule_id__in=valid_uuids([self.value()]))


class DatabaseFilter(admin.SimpleListFilter):
    """A filter on the database name stored in the history, which works for deleted databases too."""

    title = "database"
    parameter_name = "database"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        recent = visible_to(current_user(request), model_admin.model._default_manager.all())
        names = database_names(current_user(request), recent)
        if self.value() is not None and self.value() not in names:
            names.append(str(self.value()))
        return [(name, name or EMPTY_VALUE) for name in names]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset if self.value() is None else queryset.filter(database_name=self.value())


class ModeFilter(admin.SimpleListFilter):
    """A filter on the restore mode of restores and migrations."""

    title = "mode"
    parameter_name = "mode"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        return [(mode, mode) for mode in (*MODES, *MARKING_MODES)]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset if self.value() is None else queryset.filter(mode=self.value())


def database_names(user: User, recent: QuerySet[Any]) -> list[str]:
    """Return the database names to offer in a list filter, sorted.

    These are the registered databases that the user can see, plus those named in the newest history rows of
    `recent`, which may have been deleted since.
    """
    registered = visible_to(user, Database.objects.all()).order_by("name").values_list("name", flat=True)
    names = recent.order_by("-created_at").values_list("database_name", flat=True)[:RECENT_ROWS]
    return sorted({*registered[:MAX_NAME_CHOICES], *names})[:MAX_NAME_CHOICES]
