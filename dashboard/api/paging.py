"""Cursor pagination. A cursor holds the last item's sort key, so inserts and deletes do not shift pages."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.core import signing
from django.db.models import Model, Q, QuerySet
from ninja import Schema
from pydantic import BaseModel, Field

from jobs.errors import InvalidValue

DEFAULT_LIMIT, MAX_LIMIT = 50, 200


class PageQuery(Schema):
    """The query parameters of a list. Declare `query: Query[PageQuery]`, or a subclass with filters."""

    limit: int = Field(DEFAULT_LIMIT, ge=1, le=MAX_LIMIT, description="The maximum number of items.")
    cursor: str = Field("", description="The `next` value of the previous page.")


class Page[Item](BaseModel):
    items: list[Item]
    next: str | None = Field(description="The `cursor` of the next page, or null on the last one.")


def paginate[Row: Model](
    rows: QuerySet[Row], query: PageQuery, render: Callable[[Row], Any], order: Sequence[str] = ("name", "id")
) -> dict[str, Any]:
    """Return one page of `rows`. `order` names columns that are never NULL and together are unique."""
    scope = f"{rows.model._meta.label}:{','.join(order)}"
    columns = [name.removeprefix("-") for name in order]
    if key := read_cursor(query, scope):
        after = Q()
        for index, name in enumerate(order):
            beyond = f"{columns[index]}__{'lt' if name.startswith('-') else 'gt'}"
            after |= Q(**dict(zip(columns[:index], key, strict=False)), **{beyond: key[index]})
        # The redundant bound lets an index on the first column start at the cursor.
        rows = rows.filter(after, **{f"{columns[0]}__{'lte' if order[0][0] == '-' else 'gte'}": key[0]})
    found = list(rows.order_by(*order)[: query.limit + 1])
    return page_of(found, query, scope, render, lambda row: [getattr(row, name) for name in columns])


def page_of[Item](
    found: Sequence[Item],
    query: PageQuery,
    scope: str,
    render: Callable[[Item], Any],
    sort_key: Callable[[Item], Sequence[object]],
) -> dict[str, Any]:
    """Return the page for up to `query.limit + 1` sorted items. `scope` ties the cursor to one list."""
    items = found[: query.limit]
    cursor = None
    if len(found) > query.limit:
        cursor = signing.Signer(salt=scope).sign_object([str(value) for value in sort_key(items[-1])])
    return {"items": [render(item) for item in items], "next": cursor}


def read_cursor(query: PageQuery, scope: str) -> list[str]:
    """Return the sort key in the query's cursor, or [] for the first page. Raise `InvalidValue`."""
    try:
        return list(signing.Signer(salt=scope).unsign_object(query.cursor)) if query.cursor else []
    except signing.BadSignature:
        raise InvalidValue("cursor", "`cursor` must be the `next` value of a page of this list.") from None
