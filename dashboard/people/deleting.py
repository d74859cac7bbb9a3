"""Account deletion, which first transfers what the account owns so that no schedule stops."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.contrib.admin.options import ModelAdmin
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import ProtectedError
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse

from dashboard.people import sessions, telling
from dashboard.people.account_form import LAST, is_last_superuser
from dashboard.people.handover import Blocked, hand_over, owns_anything, preview
from dashboard.people.pages import page, taker, takers
from dashboard.people.scope import Scope
from jobs.admin.base import account
from jobs.admin.deletion import Plan, confirmed
from jobs.refusals import Forbidden
from jobs.services import record

LOST = ["The account, its role, its sessions and its notification targets."]
KEPT = "What it did stays in the activity, by name."


def deletion(owner: ModelAdmin[Any], request: HttpRequest, user: User) -> HttpResponseBase:
    """Show the confirmation page for deleting an account, and delete it once confirmed.

    `?to=<user>` specifies the new owner. If it is missing and the account owns anything, the page asks for
    one.
    """
    by, new = account(request), taker(request, user)
    blocked, owns = _in_the_way(user, by), owns_anything(user)
    if owns and new is None and not blocked:
        context = {"old": user, "takers": takers(user), "incomplete": "to" in request.GET}
        return page(request, "who_takes_over.html", f"Delete the account {user.username}", **context)

    def destroy() -> HttpResponseBase:
        try:
            delete_account(user, new, by=by)
        except Blocked as error:
            messages.error(request, str(error))
            return redirect(request.get_full_path())
        said = f" {new.get_username()} has what it owned." if new and owns else ""
        messages.success(request, f"The account {user.username} is gone.{said}")
        return redirect("admin:auth_user_changelist")

    plan = _plan(user, new if owns else None, blocked)
    return confirmed(owner, request, plan, destroy, back=reverse("admin:auth_user_change", args=[user.pk]))


def delete_account(user: User, new: User | None, *, by: User) -> None:
    """Transfer everything the user owns to `new` and delete the account, in one transaction.

    `new` may be None only if the account owns nothing. Raises `Forbidden` or `Blocked`.
    """
    if not (by.is_superuser and by.is_active):
        raise Forbidden("Only a superuser deletes accounts.")
    try:
        with transaction.atomic():
            if blocked := _in_the_way(user, by):
                raise Blocked(" ".join(blocked))
            if new is not None and owns_anything(user):
                hand_over(Scope(user), new, by=by)
            record(by, "delete", user)
            sessions.end(user)
            user.delete()
    except (ProtectedError, IntegrityError) as error:
        name = user.get_username()
        raise Blocked(
            f"{name} owns something, which may be new: say who takes over, and try again."
        ) from error


def _in_the_way(user: User, by: User) -> list[str]:
    if user.pk == by.pk:
        return ["It is your own account."]
    with transaction.atomic():
        return [LAST] if is_last_superuser(user) else []


def _plan(user: User, new: User | None, blocked: list[str]) -> Plan:
    scope, steps = Scope(user), ["It owns nothing."]
    if new is not None:
        found = preview(scope, new)
        steps, blocked = telling.steps(scope, new, found), blocked + found.blocked
    return Plan(
        title=f"Delete the account {user.username}",
        word=user.username,
        steps=steps,
        lost=LOST,
        kept=[KEPT],
        blocked=blocked,
    )
