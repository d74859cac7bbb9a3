"""Find out whether a migration's source was written to, which leaves the target behind."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal, TypedDict

from jobs.databases.source import source_session
from jobs.metadata.sql import sanitize_text
from jobs.migrate.source_state import Relation, SourceState, read_state
from jobs.risks.found import FoundRisk
from jobs.runtime.control import JobControl
from jobs.runtime.finding import Finding
from jobs.runtime.request_limits import CONNECT_SECONDS
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import disconnect_session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.util.text import format_names, join_names, pluralize

SCAN_BYTES = 256 * 1024**2  # Reading adds to the downtime.
CHECK_SCAN_BYTES = 16 * 1024**2
SESSION_SECONDS = 40.0
DURING_COPY, SINCE_COPY = "during the copy", "after the copy began"
NOT_COPIED = "Changes made after the migration starts are not copied."
STOP_WRITES = "Unless this is a rehearsal, stop everything that writes to the source first."

Observation = SourceState | str  # A state, or the reason why it could not be read.


class Baseline(TypedDict):
    """What a migration found before pg_dump took its snapshot. The addresses are those of `address_of`."""

    source: str
    target: str
    target_identifier: str
    target_oid: int | None
    state: Observation


class Writes(TypedDict):
    """The result of comparing two states. `tables` are those known to have changed, and may not be all."""

    state: Literal["written", "unchanged", "unknown"]
    tables: list[str]
    message: str


def address_of(conninfo: Conninfo) -> str:
    return f'"{conninfo.dbname}" at {conninfo.host_label}'


@dataclass(frozen=True)
class Observer:
    """A reader of a source's state, with the privileges of the dump's `role` if it has one."""

    conninfo: Conninfo
    role: str
    folder: Path
    application_name: str
    control: JobControl

    def observe(self, scan_bytes: int | None = None) -> Observation:
        """Read the current state on a new connection. Raise `Stopped`."""
        return self.control.run_interruptibly(partial(self._read, scan_bytes or SCAN_BYTES))

    def _read(self, scan_bytes: int) -> Observation:
        try:
            with (
                source_session(
                    self.conninfo,
                    self.folder,
                    self.application_name,
                    seconds=SESSION_SECONDS,
                    connect_seconds=CONNECT_SECONDS,
                ) as session,
                self.control.kill_on_stop(partial(disconnect_session, session)),
            ):
                if self.role:
                    session.execute("SELECT set_config('role', %s, false)", [self.role])
                return read_state(session, scan_bytes)
        except (PgToolsError, OSError) as error:
            self.control.check()
            return sanitize_text(str(error))


def compare(before: Observation, after: Observation, period: str) -> Writes:
    """Return whether the source changed between two observations. `period` names that time in the message."""

    def unknown(reason: object) -> Writes:
        message = f"It is unknown whether the source was written to {period}. {str(reason).rstrip('.')}."
        return Writes(state="unknown", tables=[], message=message)

    if isinstance(before, str) or isinstance(after, str):
        return unknown(before if isinstance(before, str) else after)
    if before["identity"] != after["identity"]:
        return unknown("Another database has taken its place")
    changed, unread = _differences(before, after)
    if summary := _summarize(changed, before["definitions"] != after["definitions"]):
        message = f"The source was written to {period}, so the target may lack changes to {summary}."
        return Writes(state="written", tables=_table_names(changed), message=message)
    if after["open_writes"]:
        return unknown(f"A transaction that writes to {format_names(after['open_writes'])} was still open")
    if after["is_standby"]:
        return unknown("It is a standby, which may not have received its primary's latest writes")
    if unread:
        names = format_names(each["name"] for each in unread)
        return unknown(f"No change was found, but these were too large to compare, or unreadable: {names}")
    # A row that was inserted and deleted again leaves no trace, so only the equality is proven.
    subject = "After the copy, the source had" if period == DURING_COPY else "The source still has"
    message = f"{subject} the same rows, sequence values and definitions as when the copy began."
    return Writes(state="unchanged", tables=[], message=message)


def activity_finding(before: Observation, after: Observation) -> Finding:
    """Return the pre-flight check's finding for the observations at its start and its end."""
    if isinstance(before, str) or isinstance(after, str):
        return Finding("warn", "The source could not be checked for writes", NOT_COPIED, STOP_WRITES)
    writes = compare(before, after, "")
    tables = {*writes["tables"], *after["open_writes"]}
    if tables or writes["state"] == "written":
        seen = f"This check saw writes to {format_names(tables)}. " if tables else ""
        message = f"The source is being written to. {seen}{NOT_COPIED}"
        return Finding.of_risk(FoundRisk("source-written", message, sorted(tables), remedy=STOP_WRITES))
    if after["sessions"]:
        title = f"The source has {pluralize(after['sessions'], 'other session')}, which may write to it"
        return Finding("warn", title, NOT_COPIED, STOP_WRITES)
    return Finding("ok", "No writes to the source were seen during this check", NOT_COPIED)


def _differences(before: SourceState, after: SourceState) -> tuple[list[Relation], list[Relation]]:
    """Return the relations that changed, and those of which that is unknown."""
    old, new = before["relations"], after["relations"]
    changed = [old.get(oid) or new[oid] for oid in old.keys() ^ new.keys()]
    unread: list[Relation] = []
    # Transaction ids are server-wide, so they can rule out writes, but not show them. nextval needs none.
    is_idle = before["snapshots"][0] == after["snapshots"][-1]
    for oid in old.keys() & new.keys():
        first, last = old[oid], new[oid]
        if first["content"] is not None and last["content"] is not None:
            if first["content"] != last["content"]:
                changed.append(last)
        elif last["is_sequence"] or not is_idle:
            (changed if _shows_writes(first, last) else unread).append(last)
    return changed, unread


def _shows_writes(first: Relation, last: Relation) -> bool:
    has_grown = first["size"] is not None and (last["size"] or 0) > first["size"]
    return has_grown or last["file"] != first["file"] or last["counter"] > first["counter"]


def _table_names(relations: Sequence[Relation]) -> list[str]:
    return sorted({each["name"] for each in relations if not each["is_sequence"]})


def _summarize(changed: Sequence[Relation], has_new_definitions: bool) -> str:
    parts = _table_names(changed)
    if sequences := sum(each["is_sequence"] for each in changed):
        parts.append(pluralize(sequences, "sequence"))
    return join_names([*parts, "object definitions"] if has_new_definitions else parts)
