"""Resolution of a command's storage argument."""

from __future__ import annotations

from django.contrib.auth.models import User

from jobs.management.cli import Refused
from jobs.models import Storage
from jobs.services import NotFound


def named_storage(user: User, name: str) -> Storage:
    """Return the user's storage called `name`. A superuser can also name any other storage.

    Raise `NotFound`, or `Refused` if the name is ambiguous.
    """
    rows = Storage.objects.filter(name=name)
    found = list(rows if user.is_superuser else rows.filter(user=user))
    if not found:
        raise NotFound(f"No storage is called {name!r}.")
    mine = [storage for storage in found if storage.user_id == user.pk]
    if len(found) > 1 and len(mine) != 1:
        raise Refused(f"Several accounts have a storage called {name!r}: say whose with --user.")
    return mine[0] if mine else found[0]
