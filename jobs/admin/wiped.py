"""A summary of the stored objects of wiped accounts that are still waiting to be deleted."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User
from django.db.models import Count, Max, Sum

from jobs.admin import formats
from jobs.wiping import remains


def remains_by_storage(user: User | None) -> list[dict[str, Any]]:
    """Return the count, size, an error and the lock expiry of the remaining objects per storage.

    If `user` is None, include the objects of all users.
    """
    rows = remains(user).values("storage__name", "storage_id").order_by("storage__name")
    found = rows.annotate(count=Count("id"), bytes=Sum("size"), error=Max("error"), until=Max("locked_until"))
    return [dict(row) | {"lock": formats.lock(row["until"])} for row in found]
