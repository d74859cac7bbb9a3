"""Transfer of some databases, or everything an account owns, to another account.

A database is transferred with its schedules, its backups, the restores and migrations into it, and its jobs.
That includes queued and running jobs: the worker continues, and later events go to the new owner. Secrets
stay encrypted as they are.

A storage is transferred if the old owner no longer needs it. Otherwise the new owner gets a separate storage
entry for the same location.
"""

from __future__ import annotations

from dataclasses import dataclass

from django.contrib.auth.models import User
from django.db import transaction

from dashboard.people.moving import Moved, look, move
from dashboard.people.scope import Scope
from jobs.crypto import CannotDecrypt
from jobs.models import Database
from jobs.pgtools.errors import InvalidConninfo
from jobs.recording import note
from jobs.refusals import Forbidden, ServiceError
from jobs.targets import conninfo_for

MOST_NAMED = 50


@dataclass(frozen=True)
class Preview:
    """The changes a transfer would make, and sentences describing anything that blocks it."""

    moved: Moved
    blocked: list[str]


class Blocked(ServiceError):
    """The ownership transfer is blocked, and nothing was changed."""


def preview(scope: Scope, new: User) -> Preview:
    return Preview(look(scope, new), _in_the_way(scope, new))


@transaction.atomic
def hand_over(scope: Scope, new: User, *, by: User) -> Moved:
    """Transfer ownership and record it in both users' activity. Raises `Forbidden` or `Blocked`."""
    if not (by.is_superuser and by.is_active):
        raise Forbidden("Only a superuser hands over what an account owns.")
    people = User.objects.select_for_update(no_key=True).filter(pk__in=[scope.old.pk, new.pk])
    if len(people.order_by("pk")) != 2:
        raise Blocked("One of the two accounts is gone, or they are one.")
    if blocked := _in_the_way(scope, new):
        raise Blocked(" ".join(blocked))
    databases = list(scope.databases().order_by("name"))
    moved = move(scope, new)
    _tell(scope, new, by, databases, moved)
    return moved


def owns_anything(user: User) -> bool:
    scope = Scope(user)
    rows = (
        scope.databases(), scope.schedules(), scope.backups(), scope.restores(), scope.migrations(),
        scope.uploads(), scope.jobs(),
    )  # fmt: skip
    return any(each.exists() for each in rows) or bool(scope.moving_storages())


def _in_the_way(scope: Scope, new: User) -> list[str]:
    found = []
    if new.pk == scope.old.pk:
        found.append(f"{new.get_username()} owns it already.")
    if not new.is_active:
        found.append(f"The account {new.get_username()} is not active.")
    found += [
        f"A {job.queue} ({job.id}) waits or runs that needs what is handed over and also what stays: "
        "cancel it, or wait for its end."
        for job in scope.crossing()
    ]
    return found + [reason for row in scope.databases().order_by("name") if (reason := _unusable(row, new))]


def _unusable(database: Database, new: User) -> str:
    """Return why the database's connection would not work for the new owner, or "".

    A superuser's connection may use resources on the worker's host that other users may not.
    """
    database.user = new
    try:
        conninfo_for(database)
    except InvalidConninfo as error:
        return f"The connection of {database.name} would not work for {new.get_username()}: {error}"
    except CannotDecrypt:  # The connection does not work for the current owner either.
        return ""
    return ""


def _tell(scope: Scope, new: User, by: User, databases: list[Database], moved: Moved) -> None:
    """Record the transfer in the activity log once for each of the two users."""
    names = {"from": scope.old.get_username(), "to": new.get_username()}
    renamed = {"renamed": [f"{kind} {old} → {name}" for kind, old, name in moved.renamed][:MOST_NAMED]}
    detail = names | ({} if not moved.renamed else renamed)
    for owner in (scope.old, new):
        if scope.is_everything:
            counted = {kind: count for kind, count in moved.counts.items() if count}
            listed = [row.name for row in databases][:MOST_NAMED]
            note(
                "hand over", "user", scope.old.get_username(), by=by, object_id=str(scope.old.pk),
                owner_id=owner.pk, **detail, **counted, names=listed,
            )  # fmt: skip
            continue
        for row in databases:
            note("hand over", "database", row.name, by=by, object_id=str(row.pk), owner_id=owner.pk, **detail)
