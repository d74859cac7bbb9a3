"""List filters that offer only values that the user is allowed to see, and the form that shows them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, time, timedelta
from typing import Any

from django import forms
from django.contrib import admin
from django.contrib.admin.options import IncorrectLookupParameters
from django.contrib.auth.models import User
from django.db.models import QuerySet
from django.http import HttpRequest, QueryDict
from django.utils import timezone
from django.utils.dateparse import parse_date
from django.utils.text import capfirst

from dashboard.pages.common.base import current_user
from dashboard.pages.common.formats import EMPTY_VALUE
from jobs.kinds import KINDS
from jobs.models import Database
from jobs.models.unfinished import UNFINISHED, UNFINISHED_ROWS
from jobs.services import visible_to
from pgbr.postgres.restore.options import MODES
from pgbr.util.text import valid_uuids

MAX_NAME_CHOICES = 200  # The number of database names offered in the filter.
RECENT_ROWS = 1000


class DateFilter(admin.FieldListFilter):
    """A filter from a first to a last day in the viewer's time zone. Links may give exact times instead."""

    def expected_parameters(self) -> list[str | None]:
        return [f"{self.field_path}__{lookup}" for lookup in ("gte", "lte", "lt")]

    def bounds(self) -> dict[str, datetime]:
        """Return the first ("gte") and last ("lte") moment, if given. Raise `IncorrectLookupParameters`."""
        found = {}
        given: dict[str, Any] = self.used_parameters
        for name, values in given.items():
            lookup = name.rpartition("__")[2]
            try:
                found["gte" if lookup == "gte" else "lte"] = _inclusive_bound(lookup, values[-1])
            except (ValueError, OverflowError) as error:
                raise IncorrectLookupParameters(error) from error
        return found

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset.filter(**{f"{self.field_path}__{name}": at for name, at in self.bounds().items()})


def _inclusive_bound(lookup: str, text: str) -> datetime:
    day = parse_date(text) if lookup == "lte" else None
    moment = datetime.combine(day, time.max) if day else datetime.fromisoformat(text)
    moment = timezone.localtime(moment) if moment.tzinfo else timezone.make_aware(moment)
    return moment - timedelta.resolution if lookup == "lt" else moment


def day_field(label: str, initial: datetime | None = None) -> forms.DateField:
    widget = forms.DateInput({"type": "date"}, format="%Y-%m-%d")
    return forms.DateField(label=label, required=False, initial=initial, widget=widget)


def search_field(help_text: str, initial: str = "") -> forms.CharField:
    return forms.CharField(
        label="Search", required=False, max_length=200, help_text=help_text, initial=initial,
        widget=forms.TextInput({"type": "search"}),
    )  # fmt: skip


def filter_form(changelist: Any) -> forms.Form:
    """Present the search and the filters of an admin list as a form like those of Jobs and Activity."""
    form = forms.Form()
    if changelist.search_fields:
        form.fields["q"] = search_field(changelist.search_help_text or "", changelist.query)
    for spec in changelist.filter_specs:
        if isinstance(spec, DateFilter):
            for lookup, label in (("gte", "From"), ("lte", "To")):
                form.fields[f"{spec.field_path}__{lookup}"] = day_field(label, spec.bounds().get(lookup))
            continue
        name = spec.expected_parameters()[0]
        choices: dict[str, str] = {}
        for choice in spec.choices(changelist):
            choices.setdefault(QueryDict(choice["query_string"][1:]).get(name, ""), choice["display"])
        form.fields[name] = forms.ChoiceField(
            label=capfirst(spec.title), choices=list(choices.items()), required=False,
            initial=changelist.params.get(name),
        )  # fmt: skip
    return form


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


class StatusFilter(admin.ChoicesFieldListFilter):
    """A filter on the status of restores and migrations, which also offers the unfinished ones."""

    def choices(self, changelist: Any) -> Iterator[Any]:
        yield from super().choices(changelist)
        query = changelist.get_query_string({self.lookup_kwarg: UNFINISHED})
        yield {"selected": False, "query_string": query, "display": "Unfinished"}

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any] | None:
        if request.GET.get(self.lookup_kwarg) == UNFINISHED:
            return queryset.filter(UNFINISHED_ROWS)
        return super().queryset(request, queryset)


class ModeFilter(admin.SimpleListFilter):
    """A filter on the restore mode of restores and migrations."""

    title = "mode"
    parameter_name = "mode"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        fixed_modes = [kind.mode for kind in KINDS.values() if kind.mode]
        return [(mode, mode) for mode in dict.fromkeys([*MODES, *fixed_modes])]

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


def offer_databases(form: forms.Form, names: list[str]) -> None:
    """Show a bound form's `database` field as a menu of `names` and the submitted name.

    Any name is accepted, because jobs outlive their database and only recent names are offered.
    """
    form.is_valid()
    offered = dict.fromkeys([*names, form.cleaned_data.get("database", "")])
    choices = [("", "All"), *((name, name) for name in offered if name)]
    form.fields["database"].widget = forms.Select(choices=choices)
