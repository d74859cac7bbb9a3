"""The SQL of the activity feed, with one UNION branch for each table that can match.

Each branch follows an index and stops after one page.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.contrib.auth.models import User
from django.db import connection

from jobs.history.feed.filters import (
    JOB_KINDS,
    MAX_SEARCHED_ROWS,
    SEARCH_COLUMNS,
    EntryKind,
    FeedCursor,
    FeedFilter,
    id_prefix_range,
)

# Actions that are shown as the job they started, not as separate entries.
JOB_ACTIONS = ["backup", "restore", "migrate", "run", "rerun"]
QUEUED_SEARCH_COLUMNS = ("payload", "last_error")

# `{source}` is a table, or a subquery of its newest rows. Rows with the same time are ordered by id.
BRANCH_SQL = """
(SELECT {columns}
FROM {source} AS line
WHERE {conditions}
ORDER BY line.{moment} {order}, {kinds}line.id {order}
LIMIT %(limit)s)
"""

NEWEST_ROWS_SQL = "(SELECT * FROM {table} AS line WHERE {owned} ORDER BY {moment} DESC LIMIT {most})"

FEED_SQL = """
SELECT feed.*, account.username AS owner
FROM ({branches}) AS feed LEFT JOIN auth_user AS account ON account.id = feed.user_id
ORDER BY feed.at {order}, feed.kind COLLATE "C" {order}, feed.sorted COLLATE "C" {order}
LIMIT %(limit)s
"""

BACKUP_COLUMNS = """
    'backup' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.database_name::text AS name,
    jsonb_build_object('size', line.size, 'started', line.started_at, 'ended', line.completed_at,
        'flags', line.flags, 'warnings', line.warnings,
        'error', left(line.error, 300), 'share', line.progress -> 'share') AS facts
"""

RESTORE_COLUMNS = """
    'restore' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.database_name::text AS name,
    jsonb_build_object('mode', line.mode, 'target', line.target_name, 'source', line.source_name,
        'failed_statements', line.failed_statements, 'warnings', line.warnings,
        'started', line.started_at, 'ended', line.completed_at, 'undone', line.undone_at,
        'kept', line.kept_name, 'error', left(line.error, 300), 'share', line.progress -> 'share') AS facts
"""

MIGRATION_COLUMNS = """
    'migration' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.source_database_name::text AS name,
    jsonb_build_object('mode', line.mode, 'target', line.target_database_name, 'size', line.size,
        'target_name', line.target_name, 'failed_statements', line.failed_statements,
        'warnings', line.warnings,
        'started', line.started_at, 'ended', line.completed_at, 'undone', line.undone_at,
        'kept', line.kept_name, 'error', left(line.error, 300), 'share', line.progress -> 'share') AS facts
"""

# A job that no worker has claimed yet, and that therefore has no history row.
QUEUED_COLUMNS = """
    line.queue::text AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at,
    'pending' AS status, line.user_id,
    coalesce(line.payload ->> 'database_name', line.payload ->> 'source_database_name', '') AS name,
    jsonb_build_object('error', left(line.last_error, 300), 'mode', line.payload -> 'mode',
        'flags', line.payload -> 'flags', 'target_name', line.payload -> 'target_name', 'target',
        coalesce(line.payload ->> 'target_database_name', line.payload ->> 'target_name')) AS facts
"""

CHANGE_COLUMNS = """
    'change' AS kind, line.id::text AS id, lpad(line.id::text, 20, '0') AS sorted, line.at AS at,
    '' AS status, line.owner_id AS user_id, line.object_name AS name,
    jsonb_build_object('action', line.action, 'type', line.object_type, 'object', line.object_id,
        'by', line.username, 'detail', line.detail) AS facts
"""

# Avoid NOT EXISTS: with 10,000 queued jobs, the planner would scan an entire history table of a million rows.
IS_QUEUED = """line.status = 'pending'
    AND (SELECT started.id FROM backup_jobs AS started WHERE started.id = line.id) IS NULL
    AND (SELECT started.id FROM restore_jobs AS started WHERE started.id = line.id) IS NULL
    AND (SELECT started.id FROM migration_jobs AS started WHERE started.id = line.id) IS NULL"""


@dataclass
class FeedQuery:
    """A query for one page of the feed.

    `viewer` is the id of the user whose rows are included, or None for all users. `after` selects entries
    older than that position, and `before` selects newer ones.
    """

    wanted: FeedFilter
    viewer: int | None
    limit: int
    after: FeedCursor | None = None
    before: FeedCursor | None = None
    by_id: bool = False
    parameters: dict[str, Any] = field(default_factory=dict)

    @property
    def order(self) -> str:
        return "ASC" if self.before is not None else "DESC"

    def statement(self) -> str:
        """Return the SQL for one page of the feed and fill in `parameters`, or "" if no table can match."""
        self.parameters["limit"] = self.limit
        branches = [branch for table in _branch_builders(self.wanted) for branch in table(self)]
        return FEED_SQL.format(branches=" UNION ALL ".join(branches), order=self.order) if branches else ""

    def bind(self, name: str, value: Any) -> str:
        """Add a query parameter and return its placeholder."""
        self.parameters[name] = value
        return f"%({name})s"


def _branch_builders(filters: FeedFilter) -> Iterator[Callable[[FeedQuery], Iterator[str]]]:
    if filters.includes(EntryKind.BACKUP):
        yield _backup_branches
    if filters.includes(EntryKind.RESTORE):
        yield _restore_branches
    if filters.includes(EntryKind.MIGRATION):
        yield _migration_branches
    if filters.kind in (None, *JOB_KINDS) and filters.status in ("", "pending"):
        yield _queued_branches
    if filters.includes(EntryKind.CHANGE):
        yield _change_branches


def _backup_branches(request: FeedQuery) -> Iterator[str]:
    name = _name_conditions(request, "line.database_name")
    yield _branch(
        request, EntryKind.BACKUP, "backup_jobs", BACKUP_COLUMNS, ["line.trashed_at IS NULL", *name]
    )


def _restore_branches(request: FeedQuery) -> Iterator[str]:
    name = _name_conditions(request, "line.database_name")
    yield _branch(request, EntryKind.RESTORE, "restore_jobs", RESTORE_COLUMNS, name)


def _migration_branches(request: FeedQuery) -> Iterator[str]:
    """Yield the SELECTs that add migration jobs to the activity feed's UNION.

    A database name filter needs two, to use the source and target indexes.
    """
    into = _name_conditions(request, "line.target_database_name")
    ways = [_name_conditions(request, "line.source_database_name")]
    if into:
        ways.append(
            [*into, f"line.source_database_name <> {request.bind('database', request.wanted.database)}"]
        )
    for name in ways:
        yield _branch(request, EntryKind.MIGRATION, "migration_jobs", MIGRATION_COLUMNS, name)


def _queued_branches(request: FeedQuery) -> Iterator[str]:
    conditions = [IS_QUEUED]
    if request.wanted.kind is not None:
        conditions.append(f"line.queue = {request.bind('queue', str(request.wanted.kind))}")
    if request.wanted.database:
        name = request.bind("database", request.wanted.database)
        ends = "database_name", "source_database_name", "target_database_name"
        conditions.append(f"({' OR '.join(f'line.payload ->> {end!r} = {name}' for end in ends)})")
    yield _branch(request, None, "job_queue", QUEUED_COLUMNS, conditions)


def _change_branches(request: FeedQuery) -> Iterator[str]:
    conditions = []
    if request.wanted.kind is None:
        conditions.append(f"line.action <> ALL({request.bind('starts', JOB_ACTIONS)})")
    if request.wanted.database:
        name = request.bind("database", request.wanted.database)
        conditions.append(f"(line.object_name = {name} OR line.detail ->> 'database' = {name})")
    if not request.by_id:
        yield _branch(request, EntryKind.CHANGE, "activity_events", CHANGE_COLUMNS, conditions)


def _branch(
    request: FeedQuery, kind: EntryKind | None, table: str, columns: str, conditions: list[str]
) -> str:
    moment = "at" if table == "activity_events" else "created_at"
    found = [*_owner_conditions(request, table), *conditions, *_period_conditions(request, moment)]
    if kind in JOB_KINDS and request.wanted.status:
        found.append(f"line.status = {request.bind('status', request.wanted.status)}")
    if request.wanted.words:
        found.append(_search_condition(request, kind))
    found.extend(_cursor_conditions(request, kind, moment))
    return BRANCH_SQL.format(
        columns=columns,
        source=_from_item(request, table, moment),
        conditions=" AND ".join(found) or "true",
        moment=moment,
        order=request.order,
        kinds="" if kind else f"line.queue {request.order}, ",
    )


def _from_item(request: FeedQuery, table: str, moment: str) -> str:
    """Return what one SELECT of the feed reads from: a table, or a subquery of its newest rows.

    The subquery is used if no index supports the filter.
    """
    names_events = table == "activity_events" and request.wanted.database
    if names_events or (request.wanted.words and not request.by_id):
        owned = " AND ".join(_owner_conditions(request, table)) or "true"
        return NEWEST_ROWS_SQL.format(table=table, owned=owned, moment=moment, most=MAX_SEARCHED_ROWS)
    return table


def _owner_conditions(request: FeedQuery, table: str) -> list[str]:
    is_event = table == "activity_events"
    found = []
    if request.viewer is not None:
        column = "owner_id" if is_event else "user_id"
        found.append(f"line.{column} = {request.bind('viewer', request.viewer)}")
    if request.wanted.person is not None:
        found.append(f"line.user_id = {request.bind('person', request.wanted.person)}")
    return found


def _name_conditions(request: FeedQuery, column: str) -> list[str]:
    name = request.wanted.database
    return [f"{column} = {request.bind('database', name)}"] if name else []


def _period_conditions(request: FeedQuery, moment: str) -> Iterator[str]:
    if request.wanted.since is not None:
        yield f"line.{moment} >= {request.bind('since', request.wanted.since)}"
    if request.wanted.until is not None:
        yield f"line.{moment} < {request.bind('until', request.wanted.until)}"


def _search_condition(request: FeedQuery, kind: EntryKind | None) -> str:
    if request.by_id:
        first, last = id_prefix_range(request.wanted.words) or (None, None)
        return f"line.id BETWEEN {request.bind('first', first)} AND {request.bind('last', last)}"
    escaped = request.wanted.words.replace("\\", "\\\\").replace("%", "\\%").replace("_", "\\_")
    pattern = request.bind("pattern", f"%{escaped}%")
    columns = SEARCH_COLUMNS[kind] if kind else QUEUED_SEARCH_COLUMNS
    return "(" + " OR ".join(f"line.{column}::text ILIKE {pattern}" for column in columns) + ")"


def _cursor_conditions(request: FeedQuery, kind: EntryKind | None, moment: str) -> Iterator[str]:
    """Yield the SQL conditions for feed entries past the page cursor, in (time, kind, id) order.

    `kind` is None for a UNION branch that contains several kinds.
    """
    cursor = request.after or request.before
    if cursor is None:
        return
    sign = "<" if request.after is not None else ">"
    at = request.bind("place_at", cursor.at)
    yield f"line.{moment} {sign}= {at}"  # This is the condition that the index can use.
    if kind is None:
        queue, id_ = request.bind("place_kind", str(cursor.kind)), _cursor_id(request, cursor)
        yield f"(line.{moment} {sign} {at} OR (line.queue, line.id::text) {sign} ({queue}, {id_}::text))"
    elif kind == cursor.kind:
        yield f"(line.{moment}, line.id) {sign} ({at}, {_cursor_id(request, cursor)})"
    elif (kind > cursor.kind) == (sign == "<"):
        yield f"line.{moment} {sign} {at}"


def _cursor_id(request: FeedQuery, cursor: FeedCursor) -> str:
    name = request.bind("place_id", cursor.id)
    return f"{name}::bigint" if cursor.kind is EntryKind.CHANGE else f"{name}::uuid"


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
