"""Reading of one page of the activity feed, with one query regardless of its contents."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.contrib.auth.models import User
from django.db import connection

from jobs.history.feed.filters import EntryKind, FeedCursor, FeedFilter, id_prefix_range
from jobs.history.feed.query import FeedQuery


@dataclass(frozen=True)
class FeedEntry:
    """One job or user action in the feed.

    `at` is when the job was queued or the action was taken. `owner` is the owner's username. `facts` holds
    the fields that depend on the kind, as selected in `jobs.history.feed.query`.
    """

    kind: EntryKind
    id: str
    at: datetime
    status: str
    owner: str
    name: str
    facts: dict[str, Any]

    @property
    def place(self) -> FeedCursor:
        return FeedCursor(self.at, self.kind, self.id)

    @property
    def key(self) -> str:
        """Return the value of the entry's checkbox, such as "backup:<id>"."""
        return f"{self.kind}:{self.id}"


@dataclass(frozen=True)
class FeedPage:
    """A page of entries, newest first.

    `older` and `newer` are the cursors of the adjacent pages, or None if there is no such page.
    """

    entries: list[FeedEntry]
    older: FeedCursor | None
    newer: FeedCursor | None


def read_page(
    user: User,
    filters: FeedFilter,
    *,
    size: int,
    after: FeedCursor | None = None,
    before: FeedCursor | None = None,
) -> FeedPage:
    """Return one page of the activity feed, with the matching entries that `user` may see.

    The page holds entries older than `after`, or newer than `before`, or by default the newest.
    """
    request = FeedQuery(filters, None if user.is_superuser else user.pk, size + 1, after, before)
    request.by_id = bool(filters.words) and id_prefix_range(filters.words) is not None
    found = _fetch_entries(request)
    if request.by_id and not found:  # A name can look like an id prefix.
        request.by_id = False
        found = _fetch_entries(request)
    more, found = len(found) > size, found[:size]
    if before is not None:
        found.reverse()
        return FeedPage(found, _last_cursor(found), found[0].place if more else None)
    return FeedPage(found, _last_cursor(found) if more else None, found[0].place if found and after else None)


def _last_cursor(found: list[FeedEntry]) -> FeedCursor | None:
    return found[-1].place if found else None


def _fetch_entries(request: FeedQuery) -> list[FeedEntry]:
    statement = request.statement()
    if not statement:
        return []
    with connection.cursor() as cursor:
        cursor.execute(statement, request.parameters)
        names = [column.name for column in cursor.description or ()]
        return [_entry_from_row(dict(zip(names, row, strict=True))) for row in cursor.fetchall()]


def _entry_from_row(row: dict[str, Any]) -> FeedEntry:
    facts = row["facts"]
    return FeedEntry(
        kind=EntryKind(row["kind"]),
        id=row["id"],
        at=row["at"],
        status=row["status"],
        owner=row["owner"] or "",
        name=row["name"] or "",
        facts=json.loads(facts) if isinstance(facts, str) else facts,
    )
