"""Reading one page of the activity feed, which lists jobs and audit events newest first.

The query has one UNION branch for each table that can match. Each branch follows an index and stops after
one page.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.contrib.auth.models import User

from jobs.history.feed.filters import (
    EXPIRED,
    JOB_KINDS,
    MAX_SEARCHED_ROWS,
    SEARCH_COLUMNS,
    EntryKind,
    FeedCursor,
    FeedFilter,
    id_prefix_range,
)
from jobs.kinds import KINDS, UNRESTRICTED, JobKind, stored_kind
from jobs.metadata.sql import fetch_rows
from jobs.models.unfinished import UNFINISHED, unfinished_sql

# Actions that are shown as the job they started, not as separate entries.
JOB_ACTIONS = ["backup", "restore", "migrate", "run", "rerun"]
QUEUED_SEARCH_COLUMNS = ("payload", "last_error")

# `{source}` is a table, or a subquery of its newest rows. Rows with the same time are ordered by id.
BRANCH_SQL = """
(SELECT {columns}
FROM {source} AS line
WHERE {conditions}
ORDER BY line.{time_column} {order}, {kinds}line.id {order}
LIMIT %(limit)s)
"""

NEWEST_ROWS_SQL = "(SELECT * FROM {table} AS line WHERE {owned} ORDER BY {time_column} DESC LIMIT {most})"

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
        'kind', line.kind,
        'flags', line.flags, 'warnings', line.warnings, 'label', line.label, 'expired', line.expired_at,
        'error', left(line.error, 300), 'share', line.progress -> 'share',
        'blocked', line.progress -> 'blocked' -> 'message') AS facts
"""

RESTORE_COLUMNS = f"""
    'restore' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.database_name::text AS name,
    jsonb_build_object('mode', line.mode, 'target', line.target_name, 'source', line.source_name,
        'proof', line.proof, 'flags', line.flags, 'kind', line.kind,
        'scheduled', CASE WHEN line.kind IN ('drill', 'recovery_drill') THEN
            (SELECT job.payload -> 'scheduled' FROM job_queue AS job WHERE job.id = line.id) END,
        'unfinished', {unfinished_sql("line")}, 'warnings', line.warnings,
        'started', line.started_at, 'ended', line.completed_at, 'undone', line.undone_at,
        'kept', line.kept_name, 'error', left(line.error, 300), 'share', line.progress -> 'share',
        'blocked', line.progress -> 'blocked' -> 'message') AS facts
"""  # noqa: S608  # built only from constants

MIGRATION_COLUMNS = f"""
    'migration' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.source_database_name::text AS name,
    jsonb_build_object('mode', line.mode, 'target', line.target_database_name, 'size', line.size,
        'target_name', line.target_name, 'unfinished', {unfinished_sql("line")},
        'kind', line.kind, 'warnings', line.warnings,
        'started', line.started_at, 'ended', line.completed_at, 'undone', line.undone_at,
        'kept', line.kept_name, 'error', left(line.error, 300), 'share', line.progress -> 'share',
        'blocked', line.progress -> 'blocked' -> 'message') AS facts
"""

# A job that no worker has claimed yet, and that therefore has no history row.
QUEUED_COLUMNS = """
    line.queue::text AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at,
    'pending' AS status, line.user_id,
    coalesce(line.payload ->> 'database_name', line.payload ->> 'source_database_name', '') AS name,
    jsonb_build_object('error', left(line.last_error, 300), 'mode', line.payload -> 'mode',
        'scheduled', line.payload -> 'scheduled', 'label', line.payload -> 'label',
        'kind', line.kind,
        'flags', line.payload -> 'flags', 'target_name', line.payload -> 'target_name', 'target',
        coalesce(line.payload ->> 'target_database_name', line.payload ->> 'target_name')) AS facts
"""

CHANGE_COLUMNS = """
    'change' AS kind, line.id::text AS id, lpad(line.id::text, 20, '0') AS sorted, line.at AS at,
    '' AS status, line.owner_id AS user_id, line.object_name AS name,
    jsonb_build_object('action', line.action, 'type', line.object_type, 'object', line.object_id,
        'by', line.username, 'token', line.token_name, 'detail', line.detail) AS facts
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
    older than that position, and `before` selects newer ones. `by_id` makes the search text match the start
    of job ids instead of names.
    """

    filters: FeedFilter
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
        branches = list(_branches(self))
        return FEED_SQL.format(branches=" UNION ALL ".join(branches), order=self.order) if branches else ""

    def bind(self, name: str, value: Any) -> str:
        """Add a query parameter and return its placeholder."""
        self.parameters[name] = value
        return f"%({name})s"


def _branches(query: FeedQuery) -> Iterator[str]:
    """Yield the SELECTs of the feed's UNION, omitting tables that the filter excludes."""
    filters = query.filters
    if filters.includes(EntryKind.BACKUP):
        conditions = ["line.trashed_at IS NULL", *_name_conditions(query, "line.database_name")]
        yield _branch(query, EntryKind.BACKUP, "backup_jobs", BACKUP_COLUMNS, conditions)
    if filters.includes(EntryKind.RESTORE):
        conditions = [*_name_conditions(query, "line.database_name"), *_kind_conditions(query)]
        yield _branch(query, EntryKind.RESTORE, "restore_jobs", RESTORE_COLUMNS, conditions)
    if filters.includes(EntryKind.MIGRATION):
        yield from _migration_branches(query)
    if filters.kind in (None, *JOB_KINDS) and filters.status in ("", "pending"):
        yield _queued_branch(query)
    if filters.includes(EntryKind.CHANGE) and not query.by_id:
        yield _change_branch(query)


def _migration_branches(query: FeedQuery) -> Iterator[str]:
    """Yield the SELECTs that add migration jobs to the activity feed's UNION.

    A database name filter needs two, to use the source and target indexes.
    """
    by_target = _name_conditions(query, "line.target_database_name")
    variants = [_name_conditions(query, "line.source_database_name")]
    if by_target:
        database = query.bind("database", query.filters.database)
        variants.append([*by_target, f"line.source_database_name <> {database}"])
    for name in variants:
        yield _branch(query, EntryKind.MIGRATION, "migration_jobs", MIGRATION_COLUMNS, name)


def _queued_branch(query: FeedQuery) -> str:
    conditions = [IS_QUEUED, *_kind_conditions(query)]
    if query.filters.kind is not None:
        conditions.append(f"line.queue = {query.bind('queue', str(query.filters.kind))}")
    if query.filters.database:
        name = query.bind("database", query.filters.database)
        keys = "database_name", "source_database_name", "target_database_name"
        conditions.append(f"({' OR '.join(f'line.payload ->> {end!r} = {name}' for end in keys)})")
    return _branch(query, None, "job_queue", QUEUED_COLUMNS, conditions)


def _change_branch(query: FeedQuery) -> str:
    conditions = []
    if query.filters.kind is None:
        conditions.append(f"line.action <> ALL({query.bind('starts', JOB_ACTIONS)})")
    if query.filters.database:
        name = query.bind("database", query.filters.database)
        conditions.append(f"(line.object_name = {name} OR line.detail ->> 'database' = {name})")
    return _branch(query, EntryKind.CHANGE, "activity_events", CHANGE_COLUMNS, conditions)


def _branch(query: FeedQuery, kind: EntryKind | None, table: str, columns: str, conditions: list[str]) -> str:
    time_column = "at" if table == "activity_events" else "created_at"
    found = [*_owner_conditions(query, table), *conditions, *_period_conditions(query, time_column)]
    if query.filters.status == EXPIRED:
        found.append("line.expired_at IS NOT NULL")
    elif query.filters.status == UNFINISHED:
        found.append(unfinished_sql("line"))
    elif kind in JOB_KINDS and query.filters.status:
        found.append(f"line.status = {query.bind('status', query.filters.status)}")
    if query.filters.words:
        found.append(_search_condition(query, kind))
    found.extend(_cursor_conditions(query, kind, time_column))
    return BRANCH_SQL.format(
        columns=columns,
        source=_from_item(query, table, time_column),
        conditions=" AND ".join(found) or "true",
        time_column=time_column,
        order=query.order,
        kinds="" if kind else f"line.queue {query.order}, ",
    )


def _from_item(query: FeedQuery, table: str, time_column: str) -> str:
    """Return what one SELECT of the feed reads from: a table, or a subquery of its newest rows.

    The subquery is used if no index supports the filter.
    """
    names_events = table == "activity_events" and query.filters.database
    if names_events or (query.filters.words and not query.by_id):
        owned = " AND ".join(_owner_conditions(query, table)) or "true"
        return NEWEST_ROWS_SQL.format(
            table=table, owned=owned, time_column=time_column, most=MAX_SEARCHED_ROWS
        )
    return table


def _owner_conditions(query: FeedQuery, table: str) -> list[str]:
    is_event = table == "activity_events"
    found = []
    if query.viewer is not None:
        column = "owner_id" if is_event else "user_id"
        found.append(f"line.{column} = {query.bind('viewer', query.viewer)}")
        if not is_event:  # as in `jobs.access.roles.visible_to`
            found.append(f"line.kind = ANY({query.bind('unrestricted', list(map(str, UNRESTRICTED)))})")
    if query.filters.person is not None:
        found.append(f"line.user_id = {query.bind('person', query.filters.person)}")
    return found


def _name_conditions(query: FeedQuery, column: str) -> list[str]:
    name = query.filters.database
    return [f"{column} = {query.bind('database', name)}"] if name else []


def _kind_conditions(query: FeedQuery) -> list[str]:
    wanted = query.filters.job_kind
    if wanted is None:
        return []
    keys = [kind.key for kind in KINDS.values() if kind.name == wanted.name]
    return [f"line.kind = ANY({query.bind('kinds', keys)})"]


def _period_conditions(query: FeedQuery, time_column: str) -> Iterator[str]:
    if query.filters.since is not None:
        yield f"line.{time_column} >= {query.bind('since', query.filters.since)}"
    if query.filters.until is not None:
        yield f"line.{time_column} < {query.bind('until', query.filters.until)}"


def _search_condition(query: FeedQuery, kind: EntryKind | None) -> str:
    if query.by_id:
        first, last = id_prefix_range(query.filters.words) or (None, None)
        return f"line.id BETWEEN {query.bind('first', first)} AND {query.bind('last', last)}"
    escaped = query.filters.words.replace("\\", "\\\\").replace("%", "\\%").replace("_", "\\_")
    pattern = query.bind("pattern", f"%{escaped}%")
    columns = SEARCH_COLUMNS[kind] if kind else QUEUED_SEARCH_COLUMNS
    return "(" + " OR ".join(f"line.{column}::text ILIKE {pattern}" for column in columns) + ")"


def _cursor_conditions(query: FeedQuery, kind: EntryKind | None, time_column: str) -> Iterator[str]:
    """Yield the SQL conditions for feed entries past the page cursor, in (time, kind, id) order.

    `kind` is None for a UNION branch that contains several kinds.
    """
    cursor = query.after or query.before
    if cursor is None:
        return
    sign = "<" if query.after is not None else ">"
    at = query.bind("cursor_at", cursor.at)
    yield f"line.{time_column} {sign}= {at}"  # This is the condition that the index can use.
    if kind is None:
        queue, id_ = query.bind("cursor_kind", str(cursor.kind)), _cursor_id(query, cursor)
        yield f"(line.{time_column} {sign} {at} OR (line.queue, line.id::text) {sign} ({queue}, {id_}::text))"
    elif kind == cursor.kind:
        yield f"(line.{time_column}, line.id) {sign} ({at}, {_cursor_id(query, cursor)})"
    elif (kind > cursor.kind) == (sign == "<"):
        yield f"line.{time_column} {sign} {at}"


def _cursor_id(query: FeedQuery, cursor: FeedCursor) -> str:
    name = query.bind("cursor_id", cursor.id)
    return f"{name}::bigint" if cursor.kind is EntryKind.CHANGE else f"{name}::uuid"


@dataclass(frozen=True)
class FeedEntry:
    """One job or user action in the feed.

    `at` is when the job was queued or the action was taken. `owner` is the owner's username. `facts` holds
    the fields that depend on the kind, as selected by this module's `*_COLUMNS` constants.
    """

    kind: EntryKind
    id: str
    at: datetime
    status: str
    owner: str
    name: str
    facts: dict[str, Any]

    @property
    def job_kind(self) -> JobKind:
        return stored_kind(self.facts["kind"])

    @property
    def cursor(self) -> FeedCursor:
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
    query = FeedQuery(filters, None if user.is_superuser else user.pk, size + 1, after, before)
    query.by_id = bool(filters.words) and id_prefix_range(filters.words) is not None
    found = _fetch_entries(query)
    if query.by_id and not found:  # A name can look like an id prefix.
        query.by_id = False
        found = _fetch_entries(query)
    more, found = len(found) > size, found[:size]
    if not found:
        return FeedPage([], None, None)
    if before is not None:
        found.reverse()
        return FeedPage(found, found[-1].cursor, found[0].cursor if more else None)
    return FeedPage(found, found[-1].cursor if more else None, found[0].cursor if after else None)


def _fetch_entries(query: FeedQuery) -> list[FeedEntry]:
    statement = query.statement()
    if not statement:
        return []
    return [
        FeedEntry(
            kind=EntryKind(row["kind"]),
            id=row["id"],
            at=row["at"],
            status=row["status"],
            owner=row["owner"] or "",
            name=row["name"] or "",
            facts=json.loads(row["facts"]) if isinstance(row["facts"], str) else row["facts"],
        )
        for row in fetch_rows(statement, query.parameters)
    ]
