"""The template context of the Overview page."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from django.contrib.auth.models import User
from django.core.paginator import Paginator

from dashboard import queries
from dashboard.home import databases, findings, planned
from dashboard.home.attention import grouped
from dashboard.home.databases import Row, State
from dashboard.home.now import now
from dashboard.home.results import latest
from dashboard.home.strips import Strip, strips
from dashboard.home.usage import PERIODS, usage

PER_PAGE = 25
LONGEST_NAME = 100  # Search terms are truncated to this many characters.


@dataclass(frozen=True)
class Choice:
    """A link that reloads the page with a different filter."""

    word: str
    count: int
    url: str
    current: bool


@dataclass(frozen=True)
class Shown:
    """A database row together with its daily backup history."""

    row: Row
    strip: Strip


def context(user: User, asked: Mapping[str, str]) -> dict[str, Any]:
    """Return the template context of the Overview.

    `asked` holds the query parameters: state, q (part of a database name), page, and days (the chart period).
    """
    processes, troubles = queries.processes(), planned.in_trouble(user)
    rows = databases.rows(user, planned.by_database(user, troubles))
    name = asked.get("q", "").strip().replace("\0", "")[:LONGEST_NAME]
    state = asked.get("state", "") if asked.get("state") in list(State) else ""
    page = Paginator(databases.chosen(rows, state, name), PER_PAGE).get_page(asked.get("page"))
    stored = usage(user, asked.get("days", ""))
    kept = {"state": state, "q": name, "days": asked.get("days", "")}
    return {
        **now(user),
        "workers": queries.workers_per_queue(processes),
        "sentence": databases.sentence(rows),
        "all_good": bool(rows) and all(row.state is State.GOOD for row in rows),
        "total": len(rows),
        "groups": grouped(findings.items(user, rows, troubles, processes)),
        "choices": _choices(rows, kept),
        "state": state,
        "q": name,
        "page": page,
        "lines": _shown(list(page)),
        "page_url": address(kept, page=""),
        "usage": stored,
        "periods": [
            Choice(f"{days} days", days, address(kept, days=str(days)), days == stored.period)
            for days in PERIODS
        ],
        "latest": latest(user),
    }


def _choices(rows: Sequence[Row], kept: Mapping[str, str]) -> list[Choice]:
    """Return the filter links: all, each state that occurs, and the selected state in any case."""
    chosen, found = kept["state"], databases.counts(rows)
    every = [Choice("all", len(rows), address(kept, state=""), not chosen)] if rows else []
    return every + [
        Choice(state, found.get(state, 0), address(kept, state=state), state == chosen)
        for state in reversed(State)
        if state in found or state == chosen
    ]


def _shown(rows: Sequence[Row]) -> list[Shown]:
    drawn = strips([row.database for row in rows])
    return [Shown(row, drawn[row.database.pk]) for row in rows]


def address(kept: Mapping[str, str], **changed: str) -> str:
    """Return the current query string with the given parameters changed.

    An empty `page` parameter is kept and comes last, so that the template can append the number.
    """
    asked = {name: value for name, value in (dict(kept) | changed).items() if value or name == "page"}
    return f"?{urlencode(asked)}"
