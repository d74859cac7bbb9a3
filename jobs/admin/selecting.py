"""Passing a list's selection, or its whole filter, to a confirmation page in the URL."""

from __future__ import annotations

from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib import admin
from django.contrib.admin.options import IncorrectLookupParameters
from django.core.exceptions import SuspiciousOperation
from django.db.models import QuerySet
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, path, reverse
from django.utils import timezone
from django.utils.dateparse import parse_datetime

from jobs.admin.clearing import clear
from jobs.admin.pages import chosen_ids
from jobs.clearing import Chosen

OURS = ("all", "asked", "ids", "p", "e")  # Query parameters that are not filters.


def question(request: HttpRequest, chosen: QuerySet[Any], view: str) -> str:
    """Return the URL of the confirmation page `view`, with the action's selection in its query."""
    if request.POST.get("select_across") != "1":
        ids = ",".join(str(pk) for pk in chosen.values_list("pk", flat=True))
        return f"{reverse(view)}?ids={ids}"
    given = request.GET.copy()
    for name in OURS:
        given.pop(name, None)
    given["all"], given["asked"] = "yes", timezone.now().isoformat()
    return f"{reverse(view)}?{given.urlencode()}"


def selected(owner: Any, request: HttpRequest) -> QuerySet[Any]:
    """Return the rows that a confirmation URL selects. Raise `Http404` if a listed id is not found."""
    if "all" in request.GET:
        return _as_filtered(owner, request)
    wanted: set[UUID] = set(chosen_ids(request))
    rows: QuerySet[Any] = owner.get_queryset(request).filter(pk__in=wanted)
    if not wanted or rows.count() != len(wanted):
        raise Http404(f"Not all of these {owner.opts.verbose_name_plural} exist.")
    return rows


def _as_filtered(owner: Any, request: HttpRequest) -> QuerySet[Any]:
    """Return the rows that match the list's filter, except those created after the user's request."""
    asked = asked_at(request) or timezone.now()
    given, cleaned = request.GET, request.GET.copy()
    for name in OURS:
        cleaned.pop(name, None)
    request.GET = cleaned  # type: ignore[assignment]
    try:
        listed = owner.get_changelist_instance(request)
        rows: QuerySet[Any] = listed.get_queryset(request)
    except (IncorrectLookupParameters, SuspiciousOperation) as error:
        raise Http404("There is no such filter.") from error
    finally:
        request.GET = given
    return rows.filter(created_at__lt=asked)


def asked_at(request: HttpRequest) -> datetime | None:
    """Return the cutoff time of a "select all" request (`?asked=`), or None if missing or invalid."""
    try:
        found = parse_datetime(request.GET.get("asked", ""))
    except ValueError:
        return None
    return found if found is not None and found.tzinfo is not None else None


class Forgetting(admin.ModelAdmin):  # type: ignore[type-arg]
    """A mixin that adds bulk deletion to the restore or migration history."""

    part: str  # The field of `Chosen` that receives the selected rows.

    @admin.action(description="Delete from the history …")
    def delete_chosen(self, request: HttpRequest, chosen: QuerySet[Any]) -> HttpResponseBase:
        return redirect(question(request, chosen, f"admin:{self._name('delete_many')}"))

    def get_urls(self) -> list[URLPattern]:
        many = self.admin_site.admin_view(self.delete_many)
        return [path("delete/", many, name=self._name("delete_many")), *super().get_urls()]

    def delete_many(self, request: HttpRequest) -> HttpResponseBase:
        rows: dict[str, Any] = {self.part: selected(self, request)}
        back = reverse(f"admin:{self._name('changelist')}")
        return clear(self, request, Chosen(**rows), back=back)

    def _name(self, step: str) -> str:
        return f"{self.opts.app_label}_{self.opts.model_name}_{step}"
