"""The template context of the Overview page."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from django.contrib.auth.models import User
from django.core.paginator import Paginator

from dashboard.health import database_rows as databases
from dashboard.health.database_rows import DatabaseRow, DatabaseState
from dashboard.health.overview import OverviewState
from dashboard.health.problem_groups import AttentionGroup, count_groups
from dashboard.health.problem_kinds import Severity
from dashboard.health.problems import Scope, workers_per_queue
from dashboard.health.protection import Protection, protections
from dashboard.pages.overview.checklist import build_checklist
from dashboard.pages.overview.daily_history import DailyHistory, daily_histories
from dashboard.pages.overview.jobs import current_jobs_context, recent_results
from dashboard.pages.overview.usage import PERIODS, storage_usage

PER_PAGE = 25
MAX_SEARCH_CHARS = 100  # Longer search terms are truncated.


@dataclass(frozen=True)
class FilterLink:
    """A link that reloads the page with a different filter."""

    label: str
    count: int
    url: str
    current: bool


@dataclass(frozen=True)
class TableRow:
    """A database row together with its daily backup history and what would be lost."""

    row: DatabaseRow
    history: DailyHistory
    protection: Protection


def overview_context(user: User, params: Mapping[str, str], *, show_checklist: bool = True) -> dict[str, Any]:
    """Return the template context of the Overview.

    `params` is the query string: state, q (part of a database name), page, and days (the chart period).
    """
    state = OverviewState(user)
    scope, rows = state.scope, state.rows
    filters = _read_filters(params)
    stored = storage_usage(user, filters["days"])
    status = _status_context(rows, state.groups)
    pitr_enabled = any(server.enabled for server in state.servers)
    context: dict[str, Any] = {
        **current_jobs_context(user),
        **status,
        "workers": workers_per_queue(scope.workers),
        "changes": state.changes,
        # Streaming sends no events to the page.
        "polls": pitr_enabled,
        "usage": stored,
        "periods": _period_filters(filters, stored.period),
        "checklist": None,
    }
    if show_checklist:
        context["checklist"] = build_checklist(user, rows, pitr_enabled=pitr_enabled)
    context |= _table_context(scope, rows, filters, params.get("page"))
    context["latest"] = recent_results(user)
    return context


def _read_filters(params: Mapping[str, str]) -> dict[str, str]:
    """Return the parameters that the page's links carry over. An unknown state selects all databases."""
    name = params.get("q", "").strip().replace("\0", "")[:MAX_SEARCH_CHARS]
    state = params.get("state", "")
    if state not in list(DatabaseState):
        state = ""
    return {"state": state, "q": name, "days": params.get("days", "")}


def _status_context(rows: Sequence[DatabaseRow], groups: Sequence[AttentionGroup]) -> dict[str, Any]:
    """Return the context of the summary sentence and the list of problems."""
    has_problem = any(group.kind.level is Severity.BAD for group in groups)
    return {
        "sentence": databases.summarize(rows),
        "all_good": bool(rows) and not has_problem and not any(row.needs_attention for row in rows),
        "groups": groups,
        "attention": count_groups(groups),
    }


def _table_context(
    scope: Scope, rows: Sequence[DatabaseRow], filters: Mapping[str, str], page_number: str | None
) -> dict[str, Any]:
    """Return the context of one page of the table of databases."""
    state, name = filters["state"], filters["q"]
    page = Paginator(databases.filter_rows(rows, state, name), PER_PAGE).get_page(page_number)
    return {
        "total": len(rows),
        "choices": _state_filters(rows, filters),
        "state": state,
        "state_label": DatabaseState(state).label if state else "",
        "q": name,
        "page": page,
        "lines": _table_rows(scope, list(page)),
        "page_url": query_string(filters, page=""),
    }


def _period_filters(filters: Mapping[str, str], selected: int) -> list[FilterLink]:
    """Return the links that select the period of the storage usage chart."""
    return [
        FilterLink(f"{days} days", days, query_string(filters, days=str(days)), days == selected)
        for days in PERIODS
    ]


def _state_filters(rows: Sequence[DatabaseRow], filters: Mapping[str, str]) -> list[FilterLink]:
    """Return the links that filter the Overview's databases by backup state.

    There is one for all databases, one for each state that occurs, and one for the selected state even if no
    database has it.
    """
    selected, found = filters["state"], databases.count_by_state(rows)
    every = [FilterLink("all", len(rows), query_string(filters, state=""), not selected)] if rows else []
    return every + [
        FilterLink(state, found.get(state, 0), query_string(filters, state=state), state == selected)
        for state in reversed(DatabaseState)
        if state in found or state == selected
    ]


def _table_rows(scope: Scope, rows: Sequence[DatabaseRow]) -> list[TableRow]:
    histories = daily_histories([row.database for row in rows])
    found = protections(scope, [row.database.pk for row in rows])
    return [TableRow(row, histories[row.database.pk], found[row.database.pk]) for row in rows]


def query_string(filters: Mapping[str, str], **changed: str) -> str:
    """Return the current query string with the given parameters changed.

    An empty `page` parameter is kept and comes last, so that the template can append the number.
    """
    params = {name: value for name, value in (dict(filters) | changed).items() if value or name == "page"}
    return f"?{urlencode(params)}"
