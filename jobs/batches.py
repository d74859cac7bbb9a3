"""Deletion of many rows in batches.

An operator may have set a `statement_timeout` on pgbr's role. A single DELETE would then never succeed once a
table has grown large enough.
"""

from __future__ import annotations

from typing import Any

from django.db.models import QuerySet

AT_ONCE = 10_000


def delete_all(rows: QuerySet[Any]) -> int:
    """Delete `rows` in batches and return how many were deleted, not counting cascades.

    Outside a transaction, each batch stays deleted even if a later one fails.
    """
    model, gone = rows.model, 0
    some = rows.order_by("pk").values("pk")[:AT_ONCE]
    while True:
        batch: int = model._default_manager.filter(pk__in=some).delete()[1].get(model._meta.label, 0)
        gone += batch
        if batch < AT_ONCE:
            return gone
