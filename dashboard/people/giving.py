"""The ownership transfer page: choose the new owner and what to transfer, then confirm."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.contrib import messages
from django.contrib.admin.options import ModelAdmin
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse

from dashboard.people import telling
from dashboard.people.handover import Blocked, hand_over, preview
from dashboard.people.pages import page, taker, takers
from dashboard.people.scope import Scope
from jobs.admin.base import account
from jobs.admin.deletion import Plan, confirmed
from jobs.models import Database

EVERYTHING = "everything"


def hand_over_view(owner: ModelAdmin[Any], request: HttpRequest, old: User) -> HttpResponseBase:
    """Show the confirmation page for an ownership transfer, and carry it out once confirmed.

    The query string is `?to=<user>` with either `&what=everything` or `&what=databases&database=<id>...`.
    Without these parameters, the page asks for them.
    """
    new, scope = taker(request, old), _scope(request, old)
    if new is None or scope is None:
        return _choice(request, old, asked="to" in request.GET)
    there = reverse("admin:auth_user_change", args=[old.pk])

    def do() -> HttpResponseBase:
        try:
            hand_over(scope, new, by=account(request))
        except Blocked as error:
            messages.error(request, str(error))
            return redirect(request.get_full_path())
        messages.success(request, f"It is {new.get_username()}'s now.")
        return redirect("admin:auth_user_change", new.pk)

    return confirmed(owner, request, _plan(scope, new), do, back=there)


def _scope(request: HttpRequest, old: User) -> Scope | None:
    if request.GET.get("what") == EVERYTHING:
        return Scope(old)
    wanted = set()
    for word in request.GET.getlist("database"):
        try:
            wanted.add(UUID(word))
        except ValueError:
            continue
    found = Database.objects.filter(user=old, id__in=wanted).values_list("id", flat=True)
    chosen = frozenset(found)
    return Scope(old, chosen) if chosen and chosen == wanted else None


def _choice(request: HttpRequest, old: User, *, asked: bool) -> HttpResponseBase:
    context = {
        "old": old,
        "takers": takers(old),
        "databases": Database.objects.filter(user=old).order_by("name"),
        "ticked": request.GET.getlist("database"),
        "incomplete": asked,
    }
    answer = page(request, "hand_over.html", f"Hand over what {old.get_username()} owns", **context)
    answer.status_code = 400 if asked else 200
    return answer


def _plan(scope: Scope, new: User) -> Plan:
    found = preview(scope, new)
    return Plan(
        title=f"Hand over from {scope.old.get_username()} to {new.get_username()}",
        word=new.get_username(),
        steps=telling.steps(scope, new, found),
        kept=telling.kept(scope),
        blocked=found.blocked,
        verb="Hand over",
        purpose="hand it over",
        cannot="This cannot be handed over now.",
        unchanged="Nothing was handed over.",
    )
