"""Construction of the feed query, with one UNION branch for each table that can match."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from jobs.feed import sql
from jobs.feed.wanted import JOBS, NEWEST, SOUGHT, Kind, Place, Wanted, beginning_of_id

# Actions that are shown as the job they started, not as separate entries.
STARTS = ["backup", "restore", "migrate", "run", "rerun"]
SOUGHT_WAITING = ("payload", "last_error")


@dataclass
class Request:
    """A query for one page of the feed.

    `viewer` is the id of the user whose rows are included, or None for all users. `after` selects entries
    older than that position, and `before` selects newer ones.
    """

    wanted: Wanted
    viewer: int | None
    limit: int
    after: Place | None = None
    before: Place | None = None
    by_id: bool = False
    parameters: dict[str, Any] = field(default_factory=dict)

    @property
    def order(self) -> str:
        return "ASC" if self.before is not None else "DESC"

    def statement(self) -> str:
        """Return the SQL and fill in `parameters`. Return "" if no table can match."""
        self.parameters["limit"] = self.limit
        made = [branch for table in _tables(self.wanted) for branch in table(self)]
        return sql.FEED.format(branches=" UNION ALL ".join(made), order=self.order) if made else ""

    def put(self, name: str, value: Any) -> str:
        """Add a query parameter and return its placeholder."""
        self.parameters[name] = value
        return f"%({name})s"


def _tables(wanted: Wanted) -> Iterator[Callable[[Request], Iterator[str]]]:
    if wanted.has(Kind.BACKUP):
        yield _backups
    if wanted.has(Kind.RESTORE):
        yield _restores
    if wanted.has(Kind.MIGRATION):
        yield _migrations
    if wanted.kind in (None, *JOBS) and wanted.status in ("", "pending"):
        yield _waiting
    if wanted.has(Kind.CHANGE):
        yield _changes


def _backups(request: Request) -> Iterator[str]:
    name = _equal(request, "line.database_name")
    yield _branch(request, Kind.BACKUP, "backup_jobs", sql.BACKUP, ["line.trashed_at IS NULL", *name])


def _restores(request: Request) -> Iterator[str]:
    name = _equal(request, "line.database_name")
    yield _branch(request, Kind.RESTORE, "restore_jobs", sql.RESTORE, name)


def _migrations(request: Request) -> Iterator[str]:
    """Yield the migration branches. A name filter needs two, to use the source and target indexes."""
    into = _equal(request, "line.target_database_name")
    ways = [_equal(request, "line.source_database_name")]
    if into:
        ways.append(
            [*into, f"line.source_database_name <> {request.put('database', request.wanted.database)}"]
        )
    for name in ways:
        yield _branch(request, Kind.MIGRATION, "migration_jobs", sql.MIGRATION, name)


def _waiting(request: Request) -> Iterator[str]:
    conditions = [sql.IS_WAITING]
    if request.wanted.kind is not None:
        conditions.append(f"line.queue = {request.put('queue', str(request.wanted.kind))}")
    if request.wanted.database:
        name = request.put("database", request.wanted.database)
        ends = "database_name", "source_database_name", "target_database_name"
        conditions.append(f"({' OR '.join(f'line.payload ->> {end!r} = {name}' for end in ends)})")
    yield _branch(request, None, "job_queue", sql.WAITING, conditions)


def _changes(request: Request) -> Iterator[str]:
    conditions = []
    if request.wanted.kind is None:
        conditions.append(f"line.action <> ALL({request.put('starts', STARTS)})")
    if request.wanted.database:
        name = request.put("database", request.wanted.database)
        conditions.append(f"(line.object_name = {name} OR line.detail ->> 'database' = {name})")
    if not request.by_id:
        yield _branch(request, Kind.CHANGE, "activity_events", sql.CHANGE, conditions)


def _branch(request: Request, kind: Kind | None, table: str, columns: str, conditions: list[str]) -> str:
    moment = "at" if table == "activity_events" else "created_at"
    found = [*_owned(request, table), *conditions, *_period(request, moment)]
    if kind in JOBS and request.wanted.status:
        found.append(f"line.status = {request.put('status', request.wanted.status)}")
    if request.wanted.words:
        found.append(_sought(request, kind))
    found.extend(_beyond(request, kind, moment))
    return sql.BRANCH.format(
        columns=columns,
        source=_source(request, table, moment),
        conditions=" AND ".join(found) or "true",
        moment=moment,
        order=request.order,
        kinds="" if kind else f"line.queue {request.order}, ",
    )


def _source(request: Request, table: str, moment: str) -> str:
    """Return the FROM item: the table, or only its newest rows if no index supports the filter."""
    names_events = table == "activity_events" and request.wanted.database
    if names_events or (request.wanted.words and not request.by_id):
        owned = " AND ".join(_owned(request, table)) or "true"
        return sql.NEWEST.format(table=table, owned=owned, moment=moment, most=NEWEST)
    return table


def _owned(request: Request, table: str) -> list[str]:
    is_event = table == "activity_events"
    found = []
    if request.viewer is not None:
        column = "owner_id" if is_event else "user_id"
        found.append(f"line.{column} = {request.put('viewer', request.viewer)}")
    if request.wanted.person is not None:
        found.append(f"line.user_id = {request.put('person', request.wanted.person)}")
    return found


def _equal(request: Request, column: str) -> list[str]:
    wanted = request.wanted.database
    return [f"{column} = {request.put('database', wanted)}"] if wanted else []


def _period(request: Request, moment: str) -> Iterator[str]:
    if request.wanted.since is not None:
        yield f"line.{moment} >= {request.put('since', request.wanted.since)}"
    if request.wanted.until is not None:
        yield f"line.{moment} < {request.put('until', request.wanted.until)}"


def _sought(request: Request, kind: Kind | None) -> str:
    if request.by_id:
        first, last = beginning_of_id(request.wanted.words) or (None, None)
        return f"line.id BETWEEN {request.put('first', first)} AND {request.put('last', last)}"
    escaped = request.wanted.words.replace("\\", "\\\\").replace("%", "\\%").replace("_", "\\_")
    pattern = request.put("pattern", f"%{escaped}%")
    columns = SOUGHT[kind] if kind else SOUGHT_WAITING
    return "(" + " OR ".join(f"line.{column}::text ILIKE {pattern}" for column in columns) + ")"


def _beyond(request: Request, kind: Kind | None, moment: str) -> Iterator[str]:
    """Yield the conditions for entries past the cursor, in (time, kind, id) order.

    `kind` is None for a branch that contains several kinds.
    """
    place = request.after or request.before
    if place is None:
        return
    sign = "<" if request.after is not None else ">"
    at = request.put("place_at", place.at)
    yield f"line.{moment} {sign}= {at}"  # This is the condition that the index can use.
    if kind is None:
        queue, id_ = request.put("place_kind", str(place.kind)), _id(request, place)
        yield f"(line.{moment} {sign} {at} OR (line.queue, line.id::text) {sign} ({queue}, {id_}::text))"
    elif kind == place.kind:
        yield f"(line.{moment}, line.id) {sign} ({at}, {_id(request, place)})"
    elif (kind > place.kind) == (sign == "<"):
        yield f"line.{moment} {sign} {at}"


def _id(request: Request, place: Place) -> str:
    name = request.put("place_id", place.id)
    return f"{name}::bigint" if place.kind is Kind.CHANGE else f"{name}::uuid"
