"""Reading of one page of the activity feed, with one query regardless of its contents."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.contrib.auth.models import User
from django.db import connection

from jobs.feed.branches import Request
from jobs.feed.wanted import Kind, Place, Wanted, beginning_of_id


@dataclass(frozen=True)
class Entry:
    """One job or user action in the feed.

    `at` is when the job was queued or the action was taken. `owner` is the owner's username. `facts` holds
    the fields that depend on the kind, as selected in `jobs.feed.sql`.
    """

    kind: Kind
    id: str
    at: datetime
    status: str
    owner: str
    name: str
    facts: dict[str, Any]

    @property
    def place(self) -> Place:
        return Place(self.at, self.kind, self.id)

    @property
    def key(self) -> str:
        """Return the value of the entry's checkbox, such as "backup:<id>"."""
        return f"{self.kind}:{self.id}"


@dataclass(frozen=True)
class Page:
    """A page of entries, newest first.

    `older` and `newer` are the cursors of the adjacent pages, or None if there is no such page.
    """

    entries: list[Entry]
    older: Place | None
    newer: Place | None


def read(
    user: User, wanted: Wanted, *, size: int, after: Place | None = None, before: Place | None = None
) -> Page:
    """Return a page of the matching entries that `user` may see.

    The page holds entries older than `after`, or newer than `before`, or by default the newest.
    """
    request = Request(wanted, None if user.is_superuser else user.pk, size + 1, after, before)
    request.by_id = bool(wanted.words) and beginning_of_id(wanted.words) is not None
    found = _rows(request)
    if request.by_id and not found:  # A name can look like an id prefix.
        request.by_id = False
        found = _rows(request)
    more, found = len(found) > size, found[:size]
    if before is not None:
        found.reverse()
        return Page(found, _last(found), found[0].place if more else None)
    return Page(found, _last(found) if more else None, found[0].place if found and after else None)


def _last(found: list[Entry]) -> Place | None:
    return found[-1].place if found else None


def _rows(request: Request) -> list[Entry]:
    statement = request.statement()
    if not statement:
        return []
    with connection.cursor() as cursor:
        cursor.execute(statement, request.parameters)
        names = [column.name for column in cursor.description or ()]
        return [_entry(dict(zip(names, row, strict=True))) for row in cursor.fetchall()]


def _entry(row: dict[str, Any]) -> Entry:
    facts = row["facts"]
    return Entry(
        kind=Kind(row["kind"]),
        id=row["id"],
        at=row["at"],
        status=row["status"],
        owner=row["owner"] or "",
        name=row["name"] or "",
        facts=json.loads(facts) if isinstance(facts, str) else facts,
    )
