"""The query and the result of a row history, which are stored and guarded like the rows of a preview."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User

from jobs.access.audit import record_action
from jobs.access.roles import visible_to
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.kinds import ROW_HISTORY
from jobs.models import Database, PitrServer, RestoreJob
from jobs.models.history import Status
from jobs.pitr.recovery.record import recorded_target
from jobs.pitr.servers import require_superuser
from jobs.queue import notify
from jobs.repair.engine.repeats import reverted_transactions
from jobs.repair.previews import stored
from jobs.repair.selections.selection import parse_where
from jobs.restore.enqueue import require_visible
from jobs.row_history.display import masked
from jobs.row_history.query import HistoryQuery
from jobs.row_history.result import Entry, Gap, History, RowChange
from pgbr.util.text import iso_time

QUERY = "history query"
RESULT = "history"
PROVISIONAL = "provisional history"
OMITTED_INSERTS = "Inserted rows were left out. To list them, add `--only inserted`."
EXACT_SPACES = "A space did not match an underscore. To allow that, add `--match-underscores`."


@dataclass(frozen=True)
class StoredHistory:
    """A job's query and result, which are deleted at `expires_at`.

    If it `is_provisional`, the job is still running, and has read only the history's own period.
    Password hashes and tokens are masked in `history`. JSON has them as they are in `unmasked`.
    """

    server: PitrServer
    database: Database
    query: HistoryQuery
    history: History
    unmasked: History
    expires_at: datetime
    is_provisional: bool = False

    @property
    def revertible(self) -> list[str]:
        """The IDs of the listed transactions, oldest first, without those of pgbr and reverted ones."""
        entries = reversed(self.history.entries)
        return [entry.transaction for entry in entries if not (entry.by_pgbr or entry.is_reverted)]

    @property
    def advice(self) -> list[str]:
        """Sentences for the command and the API, with the options that the dashboard always uses."""
        query = self.query
        advice = []
        if query.omits_inserts:
            advice.append(OMITTED_INSERTS)
        if " " in query.search and not (query.match_underscores or self.history.entries):
            advice.append(EXACT_SPACES)
        return advice

    def as_dict(self) -> dict[str, Any]:
        notes = [*self.history.notes, *self.advice]
        return _as_dict(self.unmasked) | {"notes": notes, "expires_at": iso_time(self.expires_at)}


def require_rights(database: Database, by: User) -> None:
    """Raise `ServiceError` unless the user may start and view the row histories of a database."""
    require_superuser(by)
    require_visible(database, by)


def find_history(user: User, job_id: UUID) -> RestoreJob:
    """Return the job of a row history that the user may see. Raises `NotFound`."""
    row = visible_to(user, RestoreJob.objects.filter(id=job_id, kind=ROW_HISTORY)).first()
    if row is None:
        raise NotFound(f"Row history {job_id} was not found.")
    return row


def recorded_source(row: RestoreJob) -> tuple[PitrServer, Database]:
    """Return a job's server and database. Raise `ServiceError` if one is gone."""
    if row.database is None:
        raise ServiceError(f"The database {row.database_name!r} has been removed from pgbr.")
    return recorded_target(row)[0], row.database


def view_query(row: RestoreJob, *, by: User) -> HistoryQuery:
    """Return a job's query, and record the view, because conditions have values. Raises `ServiceError`."""
    _, database = recorded_source(row)
    require_rights(database, by)
    require_visible(row, by)
    query = load_query(row)
    record_action(by, "view history", row)
    return query


def view_history(row: RestoreJob, *, by: User) -> StoredHistory:
    """Return a job's result, and record the view. Raises `ServiceError`, or `Conflict` if it has none."""
    if row.status != Status.COMPLETED:
        raise Conflict(f"Job {row.id} has no result, because it has not completed.")
    result = _view(row, RESULT, by)
    if result is None:
        raise _expired(row)
    return result


def has_provisional(row: RestoreJob) -> bool:
    return row.status == Status.RUNNING and stored.available_until(row, PROVISIONAL) is not None


def view_provisional(row: RestoreJob, *, by: User) -> StoredHistory | None:
    """Return what a running job has found so far, if anything, by the rules of `view_history`."""
    return _view(row, PROVISIONAL, by) if has_provisional(row) else None


def view_newest(row: RestoreJob, *, by: User) -> StoredHistory | None:
    """Return a completed job's result, or else any provisional one."""
    view = view_history if row.status == Status.COMPLETED else view_provisional
    return view(row, by=by)


def _view(row: RestoreJob, part: str, by: User) -> StoredHistory | None:
    query = view_query(row, by=by)
    expires_at = stored.available_until(row, part)
    result = stored.load_document(row.id, part)
    if expires_at is None or result is None:
        return None
    server, database = recorded_source(row)
    history = _from_dict(result)
    reverted = reverted_transactions(server)
    for entries in (history.entries, history.inserted):
        for place, entry in enumerate(entries):
            if revert := reverted.get(entry.transaction):
                entries[place] = replace(entry, reverted_by=revert.job_id, partly_reverted=revert.is_partial)
    return StoredHistory(
        server, database, query, masked(history), history, expires_at, is_provisional=part == PROVISIONAL
    )


def put_query(job_id: UUID, query: HistoryQuery) -> None:
    texts = {
        "where": [condition.text for condition in query.where],
        "where_new": [condition.text for condition in query.where_new],
        "since": iso_time(query.since),
        "until": iso_time(query.until),
    }
    stored.put_document(job_id, QUERY, vars(query) | texts)


def load_query(row: RestoreJob) -> HistoryQuery:
    """Return a job's query. Raise `Conflict` if it has expired."""
    values = stored.load_document(row.id, QUERY)
    if values is None:
        raise _expired(row)
    for name in ("where", "where_new"):
        values[name] = tuple(map(parse_where, values[name]))
    for name in ("columns", "only"):
        values[name] = tuple(values[name])
    return HistoryQuery(**_with_times(values, "since", "until"))


def put_history(job_id: UUID, history: History) -> None:
    _put(job_id, RESULT, history)


def put_provisional(job_id: UUID, history: History) -> None:
    _put(job_id, PROVISIONAL, history)
    notify.send_event("progress", job_id)  # An open page looks for the result at each such event.


def _put(job_id: UUID, part: str, history: History) -> None:
    """Store a result in place of any provisional one. Call this in a transaction."""
    stored.delete_document(job_id, PROVISIONAL)
    stored.put_document(job_id, part, _as_dict(history) | {"inserted": _entries_as_list(history.inserted)})


def _expired(row: RestoreJob) -> Conflict:
    return Conflict(f"The rows and conditions of job {row.id} were deleted after a day. Start a new history.")


def _as_dict(history: History) -> dict[str, Any]:
    """Return a result as JSON. Its keys are public, because the command and the API print it."""
    gaps = [vars(gap) | {"start": iso_time(gap.start), "end": iso_time(gap.end)} for gap in history.gaps]
    return {
        "table": history.table,
        "since": iso_time(history.since),
        "until": iso_time(history.until),
        "complete": history.is_complete,
        "gaps": gaps,
        "notes": history.notes,
        "entries": _entries_as_list(history.entries),
    }


def _entries_as_list(entries: list[Entry]) -> list[dict[str, Any]]:
    found = []
    for entry in entries:
        found.append(vars(entry) | {"time": iso_time(entry.time), "changes": list(map(vars, entry.changes))})
    return found


def _from_dict(values: dict[str, Any]) -> History:
    entries = _entries_from_list(values["entries"], values["table"])
    inserted = _entries_from_list(values.get("inserted", []), values["table"])
    gaps = []
    for gap in values["gaps"]:
        fields = _with_times(gap, "start", "end")
        fields["tables"] = tuple(gap.get("tables", ()))
        gaps.append(Gap(**fields))
    values = _with_times(values, "since", "until")
    return History(
        values["table"], values["since"], values["until"], entries, gaps, values["notes"], inserted
    )


def _entries_from_list(entries: list[dict[str, Any]], table: str) -> list[Entry]:
    found = []
    for entry in entries:
        changes = [RowChange(**{"table": table} | change) for change in entry["changes"]]
        found.append(Entry(**_with_times(entry | {"changes": changes}, "time")))
    return found


def _with_times(values: dict[str, Any], *names: str) -> dict[str, Any]:
    return values | {name: datetime.fromisoformat(values[name]) for name in names if values[name]}
