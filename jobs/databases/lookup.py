"""Finding a database by the name that a user gives."""

from __future__ import annotations

import shlex

from django.contrib.auth.models import User

from jobs.access.roles import sees_all_users, token_of, visible_to
from jobs.errors import AmbiguousName, NotFound
from jobs.models import Database
from pgbr.invocation import command


def find_database(user: User, name: str) -> Database:
    """Return the database called `name`, preferring the user's own. Raise `NotFound`."""
    named = visible_to(user, Database.objects.filter(name=name))
    found = named.filter(user_id=user.pk).first()
    if found is None and sees_all_users(user):
        candidates = list(named[:2])
        if len(candidates) > 1:
            raise AmbiguousName(
                f"Several users have a database named {name!r}.", "Choose the owner with --user or --team."
            )
        found = candidates[0] if candidates else None
    if found is None and token_of(user) is None:  # A personal token must learn nothing of a team's objects.
        shared = Database.objects.filter(name=name, user__team__memberships__member_id=user.pk)
        if team := shared.order_by("user__team__name").values_list("user__team__name", flat=True).first():
            raise NotFound(f"The database {name!r} belongs to a team. Add --team {shlex.quote(team)}.")
    if found is None:
        names = visible_to(user, Database.objects.order_by("name")).values_list("name", flat=True)
        known = ", ".join(names.distinct()[:10]) or f"none yet (see `{command('database add')}`)"
        raise NotFound(f"There is no database named {name!r}. Available: {known}.")
    return found
